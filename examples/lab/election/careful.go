// An election on etcd's package concurrency that survives every fault of the lab.
//
//	raft-drill lab run --strict --instances 2 \
//		--leads 'http://127.0.0.1:800$LAB_INSTANCE/leader' -- go run careful.go
//
// The service listens on the port of its argument (8000) plus LAB_INSTANCE. /leader says whether
// this instance leads, and /ready whether it has a session.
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
	"google.golang.org/grpc"
)

const (
	ttl      = 6
	deadline = time.Second
	attempts = 3
)

var leads, hasSession atomic.Bool

// failOver gives each call a deadline, also those that the library makes, and repeats a call that
// fails. The client sends each attempt to the next member. All calls here are safe to repeat.
func failOver(
	ctx context.Context, method string, request, reply any,
	connection *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption,
) error {
	for attempt := 1; ; attempt++ {
		timely, cancel := context.WithTimeout(ctx, deadline)
		err := invoke(timely, method, request, reply, connection, options...)
		cancel()
		if err == nil || attempt == attempts {
			return err
		}
	}
}

// contend campaigns under a new session, and leads until that session ends.
func contend(client *clientv3.Client) error {
	// A member that has lost its leader then refuses calls and watches at once.
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(context.Background()))
	defer cancel()
	lease, err := client.Grant(ctx, ttl)
	if err != nil {
		return err
	}
	// The revocation frees the queue at once. If the revocation fails, the lease expires.
	defer func() {
		timely, cancel := context.WithTimeout(context.Background(), attempts*deadline)
		defer cancel()
		_, _ = client.Revoke(timely, lease.ID)
	}()
	session, err := concurrency.NewSession(client, concurrency.WithLease(lease.ID))
	if err != nil {
		return err
	}
	defer session.Orphan()
	hasSession.Store(true)
	defer hasSession.Store(false)

	// Campaign does not notice the end of its session.
	go func() {
		<-session.Done()
		cancel()
	}()
	election := concurrency.NewElection(session, "scheduler")
	if err := election.Campaign(ctx, "candidate"); err != nil {
		return err
	}
	// Campaign returns once the older keys are gone, even if this instance's key is gone too.
	own, err := client.Get(ctx, election.Key())
	if err != nil {
		return err
	}
	if len(own.Kvs) == 0 {
		return concurrency.ErrElectionNotLeader
	}
	leads.Store(true)
	defer leads.Store(false)
	<-ctx.Done()
	return ctx.Err()
}

func serveProbes() {
	for path, flag := range map[string]*atomic.Bool{"/leader": &leads, "/ready": &hasSession} {
		flag := flag
		http.HandleFunc(path, func(response http.ResponseWriter, _ *http.Request) {
			if !flag.Load() {
				response.WriteHeader(http.StatusServiceUnavailable)
			}
		})
	}
	port := 8000
	if len(os.Args) > 1 {
		port, _ = strconv.Atoi(os.Args[1])
	}
	instance, _ := strconv.Atoi(os.Getenv("LAB_INSTANCE"))
	log.Fatal(http.ListenAndServe(fmt.Sprint("127.0.0.1:", port+instance), nil))
}

func main() {
	go serveProbes()
	client, err := clientv3.New(clientv3.Config{
		Endpoints: strings.Split(os.Getenv("ETCD_ENDPOINTS"), ","),
		// Only pings show that the connection of a stream is dead.
		DialKeepAliveTime:    10 * time.Second,
		DialKeepAliveTimeout: 2 * time.Second,
		DialOptions:          []grpc.DialOption{grpc.WithChainUnaryInterceptor(failOver)},
	})
	if err != nil {
		log.Fatal(err)
	}
	for {
		log.Print("campaigning again: ", contend(client))
		time.Sleep(100 * time.Millisecond)
	}
}
