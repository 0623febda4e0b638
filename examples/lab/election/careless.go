// An election with two common mistakes. careful.go is the same without them.
//
//	raft-drill lab run --instances 2 \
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

func serveProbes() {
	http.HandleFunc("/", func(response http.ResponseWriter, request *http.Request) {
		if request.URL.Path == "/leader" && !leads.Load() {
			response.WriteHeader(http.StatusServiceUnavailable)
		}
	})
	port := 8000
	if len(os.Args) > 1 {
		port, _ = strconv.Atoi(os.Args[1])
	}
	instance, _ := strconv.Atoi(os.Getenv("LAB_INSTANCE"))
	log.Fatal(http.ListenAndServe(fmt.Sprint("127.0.0.1:", port+instance), nil))
}

func main() {
	go serveProbes()
	endpoints := strings.Split(os.Getenv("ETCD_ENDPOINTS"), ",")
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints})
	if err != nil {
		log.Fatal(err)
	}
	// no-leader: the service never opens another session, so it cannot win once this session ends.
	session, err := concurrency.NewSession(client, concurrency.WithTTL(6))
	if err != nil {
		log.Fatal(err)
	}
	election := concurrency.NewElection(session, "scheduler")
	for ; ; time.Sleep(500 * time.Millisecond) {
		if err := election.Campaign(context.Background(), "candidate"); err != nil {
			log.Print(err)
			continue
		}
		// two-leaders: the leader ignores session.Done(), and steps down only when a read says so.
		for own := election.Key(); ; time.Sleep(500 * time.Millisecond) {
			found, err := client.Get(context.Background(), own)
			if err == nil {
				leads.Store(len(found.Kvs) > 0)
				if !leads.Load() {
					break
				}
			}
		}
	}
}
