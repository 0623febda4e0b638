// etcd's Go client for walk_rotation.py. No call may fail, and no watch or lease may end.
package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
	"go.etcd.io/etcd/pkg/transport"
)

const (
	workers  = 4
	waitTime = 30 * time.Second
)

func must(what string, err error) {
	if err != nil {
		fmt.Println(what, err)
		os.Exit(1)
	}
}

func work(client *clientv3.Client, key string, rounds *int64) {
	session, err := concurrency.NewSession(client, concurrency.WithTTL(10))
	must("session", err)
	led := clientv3.WithRequireLeader(context.Background())
	watch := client.Watch(led, key, clientv3.WithRev(1))
	for version := int64(1); ; version++ {
		call, cancel := context.WithTimeout(led, waitTime)
		_, err := client.Put(call, key, "", clientv3.WithLease(session.Lease()))
		must("put", err)
		found, err := client.Get(call, key)
		must("get", err)
		cancel()
		seen := <-watch
		must("watch", seen.Err())
		if found.Kvs[0].Version != version || seen.Events[0].Kv.Version != version {
			must("a put is lost or doubled:", fmt.Errorf("%d %v %v", version, found, seen))
		}
		atomic.AddInt64(rounds, 1)
		time.Sleep(10 * time.Millisecond)
	}
}

func main() {
	config := clientv3.Config{Endpoints: os.Args[1:], DialTimeout: waitTime}
	if password := os.Getenv("PASSWORD"); password != "" {
		files := transport.TLSInfo{TrustedCAFile: "ca.pem", CertFile: "root.pem", KeyFile: "root.key"}
		tls, err := files.ClientConfig()
		must("TLS", err)
		config.TLS, config.Username, config.Password = tls, "root", password
	}
	client, err := clientv3.New(config)
	must("connect", err)
	var rounds [workers]int64
	for worker := range rounds {
		go work(client, fmt.Sprint("go/", worker), &rounds[worker])
	}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		for worker := range rounds {
			goal := atomic.LoadInt64(&rounds[worker]) + 2
			for atomic.LoadInt64(&rounds[worker]) < goal {
				time.Sleep(time.Millisecond)
			}
		}
		fmt.Println("ok")
	}
}
