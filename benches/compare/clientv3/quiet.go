// The loads of a quiet cluster. Their figure is the members' CPU time in a second.

package main

import (
	"fmt"
	"time"

	"go.etcd.io/etcd/clientv3"
	pb "go.etcd.io/etcd/etcdserver/etcdserverpb"
)

// Sends `perSecond` requests a second, to one member after the other.
func (f figures) addPaced(what string, perSecond int, request func(member int)) {
	ticker := time.NewTicker(time.Second / time.Duration(perSecond))
	defer ticker.Stop()
	before, began := cpuSoFar(), time.Now()
	for i := 0; i < perSecond**seconds; i++ {
		request(i % len(members()))
		<-ticker.C
	}
	for _, ns := range cpuSoFar().since(before) {
		f[what+", ms of CPU a second"] += float64(ns) / 1e6 / time.Since(began).Seconds()
	}
}

// Grants a lease, and returns a function that renews it on one lasting stream.
func renewer(client *clientv3.Client) func() {
	lease, err := client.Grant(ctx, 60)
	must(err)
	stream, err := pb.NewLeaseClient(client.ActiveConnection()).LeaseKeepAlive(ctx)
	must(err)
	return func() {
		must(stream.Send(&pb.LeaseKeepAliveRequest{ID: int64(lease.ID)}))
		response, err := stream.Recv()
		must(err)
		if response.TTL <= 0 {
			must(fmt.Errorf("the lease %d has expired", lease.ID))
		}
	}
}

func quiet() (string, figures) {
	all, value, result := connect(len(members())), value(), figures{}
	result.addPaced("idle", 1, func(int) {})
	result.addPaced("10 puts a second", 10, func(member int) {
		_, err := all[member].Put(ctx, key(member), value)
		must(err)
	})
	result.addPaced("10 gets a second", 10, func(member int) {
		_, err := all[member].Get(ctx, key(member))
		must(err)
	})
	var renewers []func()
	for _, client := range all {
		renewers = append(renewers, renewer(client))
	}
	result.addPaced("100 keep-alives a second", 100, func(member int) { renewers[member]() })
	return "quiet", result
}
