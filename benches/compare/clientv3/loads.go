// The loads. Each returns its description and its figures.

package main

import (
	"fmt"
	"log"
	"math/rand"
	"strings"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/clientv3"
)

const (
	// The prefix of the keys that a kubelet renews.
	prefix = "/registry/leases/kube-node-lease/"
	// The page size of kubectl and of Kubernetes' controllers.
	pageKeys = 500
	// etcd's default for the maximum number of operations in a transaction.
	txnOps = 128
	// The time in which a watch has to receive its last event.
	eventTimeout = 2 * time.Minute
)

func key(number int) string { return fmt.Sprintf("%snode-%08d", prefix, number) }

func value() string { return strings.Repeat("v", *valueBytes) }

// Writes all keys, and returns their mod revisions.
func fill(all []*clientv3.Client) []int64 {
	revisions, value := make([]int64, *keys), value()
	parallel(len(all), func(i int) {
		for first := i * txnOps; first < *keys; first += len(all) * txnOps {
			var puts []clientv3.Op
			for number := first; number < first+txnOps && number < *keys; number++ {
				puts = append(puts, clientv3.OpPut(key(number), value))
			}
			response, err := all[i].Txn(ctx).Then(puts...).Commit()
			must(err)
			for offset := range puts {
				revisions[first+offset] = response.Header.Revision
			}
		}
	})
	return revisions
}

func describe(what string) string {
	return fmt.Sprintf("%s, %d B, %d clients", what, *valueBytes, *clients)
}

func put() (string, figures) {
	all, value := connect(*connections), value()
	return describe("puts"), closedLoop(func(client int) {
		_, err := all[client%len(all)].Put(ctx, key(rand.Intn(*keys)), value)
		must(err)
	})
}

func get() (string, figures) {
	all := connect(*connections)
	fill(all)
	return describe("gets"), closedLoop(func(client int) {
		response, err := all[client%len(all)].Get(ctx, key(rand.Intn(*keys)))
		must(err)
		if len(response.Kvs) != 1 {
			log.Fatal("a key is missing")
		}
	})
}

// As kube-apiserver updates an object, while a watch at each member feeds its cache.
func update() (string, figures) {
	all, value := connect(*connections), value()
	revisions := fill(all)
	var watches []*atomic.Int64
	for _, client := range connect(len(members())) {
		watches = append(watches, countEvents(client))
	}
	var updates atomic.Int64
	result := closedLoop(func(client int) {
		// Each key has one writer, so every comparison holds.
		number := client + *clients*rand.Intn(*keys / *clients)
		key := key(number)
		response, err := all[client%len(all)].Txn(ctx).
			If(clientv3.Compare(clientv3.ModRevision(key), "=", revisions[number])).
			Then(clientv3.OpPut(key, value)).Else(clientv3.OpGet(key)).Commit()
		must(err)
		if !response.Succeeded {
			log.Fatal("a comparison failed for ", key)
		}
		revisions[number] = response.Header.Revision
		updates.Add(1)
	})
	deadline := time.Now().Add(eventTimeout)
	for _, events := range watches {
		for events.Load() != updates.Load() {
			if time.Now().After(deadline) {
				log.Fatalf("%d events for %d updates", events.Load(), updates.Load())
			}
			time.Sleep(10 * time.Millisecond)
		}
	}
	return describe("Kubernetes' updates"), result
}

// Watches the prefix from the next revision on.
func watch(client *clientv3.Client, options ...clientv3.OpOption) clientv3.WatchChan {
	now, err := client.Get(ctx, prefix)
	must(err)
	next := clientv3.WithRev(now.Header.Revision + 1)
	options = append(options, next, clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	responses := client.Watch(ctx, prefix, options...)
	created := <-responses
	must(created.Err())
	return responses
}

// Counts the events that have a previous value.
func countEvents(client *clientv3.Client) *atomic.Int64 {
	var count atomic.Int64
	responses := watch(client, clientv3.WithPrevKV())
	go func() {
		for response := range responses {
			must(response.Err())
			for _, event := range response.Events {
				if event.PrevKv != nil {
					count.Add(1)
				}
			}
		}
	}()
	return &count
}

// As kube-apiserver lists: in pages, at the revision of the first.
func list() (string, figures) {
	all := connect(*connections)
	fill(all)
	end := clientv3.WithRange(clientv3.GetPrefixRangeEnd(prefix))
	now, err := all[0].Get(ctx, prefix, end, clientv3.WithCountOnly())
	must(err)
	what := fmt.Sprintf("a list of %d keys, %d B", *keys, *valueBytes)
	if *churn {
		what += ", beside creations"
		createKeys(all[len(all)-1])
	}
	before, began := cpuSoFar(), time.Now()
	for next, left := prefix, now.Count; left > 0; {
		page, err := all[0].Get(ctx, next, end,
			clientv3.WithLimit(pageKeys), clientv3.WithRev(now.Header.Revision))
		must(err)
		if page.Count != left || len(page.Kvs) == 0 {
			log.Fatalf("a page counts %d keys, but %d are left", page.Count, left)
		}
		left -= int64(len(page.Kvs))
		next = string(page.Kvs[len(page.Kvs)-1].Key) + "\x00"
	}
	result := figures{"ms": time.Since(began).Seconds() * 1e3}
	result.addCPU("key", cpuSoFar().since(before), int(now.Count))
	return what, result
}

// Creates a key behind every 50th, and then one every 10 ms until the program ends.
func createKeys(client *clientv3.Client) {
	create := func(number int) {
		_, err := client.Put(ctx, fmt.Sprint(key(number), "-", rand.Int63()), "")
		must(err)
	}
	parallel(*clients, func(i int) {
		for number := 50 * i; number < *keys; number += 50 * *clients {
			create(number)
		}
	})
	go func() {
		for range time.Tick(10 * time.Millisecond) {
			create(rand.Intn(*keys))
		}
	}()
}

// How soon a follower has a write that was sent to the leader.
func event() (string, figures) {
	all, value, at := connect(len(members())), value(), leader()
	writer, follower := all[at], all[(at+1)%len(all)]
	// Half of the time for each measurement. The pauses keep a write from carrying the commit index
	// of the one before it.
	repeat := func(step func()) (count int) {
		end := time.Now().Add(time.Duration(*seconds) * time.Second / 2)
		for ; time.Now().Before(end); count++ {
			step()
			time.Sleep(time.Duration(1000+rand.Intn(2000)) * time.Microsecond)
		}
		return count
	}
	stale := 0
	reads := repeat(func() {
		written, err := writer.Put(ctx, key(0), value)
		must(err)
		read, err := follower.Get(ctx, key(0), clientv3.WithSerializable())
		must(err)
		if read.Header.Revision < written.Header.Revision {
			stale++
		}
	})
	responses := watch(follower)
	var latencies []time.Duration
	repeat(func() {
		began, written := time.Now(), make(chan error)
		go func() {
			_, err := writer.Put(ctx, key(0), value)
			written <- err
		}()
		select {
		case response := <-responses:
			latencies = append(latencies, time.Since(began))
			must(response.Err())
		case <-time.After(eventTimeout):
			log.Fatal("a put has no event")
		}
		must(<-written)
	})
	result := figures{"% of serializable reads are stale": 100 * float64(stale) / float64(reads)}
	result.addPercentiles("µs from put to event", latencies)
	return "puts at the leader, seen at a follower", result
}
