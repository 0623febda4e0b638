// An order service with four common mistakes. careful.go is the same without them.
//
//	raft-drill lab run --instances 2 \
//		--write 'http://127.0.0.1:800$LAB_INSTANCE/orders/$LAB_NUMBER' \
//		--read 'http://127.0.0.1:800$LAB_INSTANCE/orders' \
//		--leads 'http://127.0.0.1:800$LAB_INSTANCE/leader' -- go run careless.go
//
// The service listens on the port of its argument (8000) plus LAB_INSTANCE.
package main

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

var leads atomic.Bool
var unstored = make(chan string, 10000)

func serve(client *clientv3.Client) {
	http.HandleFunc("/", func(response http.ResponseWriter, request *http.Request) {
		if request.URL.Path != "/ready" && !leads.Load() {
			response.WriteHeader(http.StatusServiceUnavailable)
		} else if request.Method == http.MethodPost {
			// write-lost: the order is acknowledged while it is only in this process's memory.
			unstored <- strings.TrimPrefix(request.URL.Path, "/orders/")
		}
	})
	http.HandleFunc("/orders", func(response http.ResponseWriter, request *http.Request) {
		found, err := client.Get(request.Context(), "orders/", clientv3.WithPrefix())
		if err != nil {
			http.Error(response, err.Error(), http.StatusServiceUnavailable)
			return
		}
		for _, batch := range found.Kvs {
			fmt.Fprintf(response, "%s\n", batch.Value)
		}
	})
	port := 8000
	if len(os.Args) > 1 {
		port, _ = strconv.Atoi(os.Args[1])
	}
	instance, _ := strconv.Atoi(os.Getenv("LAB_INSTANCE"))
	log.Fatal(http.ListenAndServe(fmt.Sprint("127.0.0.1:", port+instance), nil))
}

func store(client *clientv3.Client) {
	for range time.Tick(time.Second) {
		batch := ""
		for len(unstored) > 0 {
			batch += <-unstored + " "
		}
		// write-doubled: each attempt has a new key, so a retry adds the batch again.
		for ; batch != ""; time.Sleep(100 * time.Millisecond) {
			key := fmt.Sprint("orders/", time.Now().UnixNano())
			if _, err := client.Put(context.Background(), key, batch); err == nil {
				break
			}
		}
	}
}

func contend(client *clientv3.Client) error {
	session, err := concurrency.NewSession(client, concurrency.WithTTL(6))
	if err != nil {
		return err
	}
	defer session.Close()
	election := concurrency.NewElection(session, "scheduler")
	if err := election.Campaign(context.Background(), "candidate"); err != nil {
		return err
	}
	// two-leaders: the leader ignores session.Done(), and steps down only when a read says so.
	for ; ; time.Sleep(500 * time.Millisecond) {
		if found, err := client.Get(context.Background(), election.Key()); err == nil {
			if leads.Store(len(found.Kvs) > 0); !leads.Load() {
				return concurrency.ErrElectionNotLeader
			}
		}
	}
}

func main() {
	endpoints := strings.Split(os.Getenv("ETCD_ENDPOINTS"), ",")
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints})
	if err != nil {
		log.Fatal(err)
	}
	go serve(client)
	go store(client)
	// lease-not-released: SIGTERM ends the process at once, so the successor waits for the lease.
	for ; ; time.Sleep(500 * time.Millisecond) {
		log.Print(contend(client))
	}
}
