// An order service on etcd's package concurrency that survives every fault of the lab.
//
//	raft-drill lab run --strict --instances 2 \
//		--write 'http://127.0.0.1:800$LAB_INSTANCE/orders/$LAB_NUMBER' \
//		--read 'http://127.0.0.1:800$LAB_INSTANCE/orders' \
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
	"os/signal"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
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

var hasSession atomic.Bool

// fence is the comparison that holds while this instance leads. It is nil at other times.
var fence atomic.Pointer[clientv3.Cmp]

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

// contend campaigns under a new session, and leads until that session or the process ends.
func contend(process context.Context, client *clientv3.Client) error {
	// A member that has lost its leader then refuses calls and watches at once.
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(process))
	defer cancel()
	lease, err := client.Grant(ctx, ttl)
	if err != nil {
		return err
	}
	// The revocation frees the queue at once, also after SIGTERM. Otherwise the lease expires.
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
	isOwner := clientv3.Compare(clientv3.CreateRevision(election.Key()), "=", election.Rev())
	defer fence.Store(nil)
	for ctx.Err() == nil {
		// Campaign returns once the older keys are gone, even if this instance's key is gone too.
		// An operator may also delete the key later. A failed read is no reason to step down.
		if own, err := client.Get(ctx, election.Key()); err == nil {
			if len(own.Kvs) == 0 {
				return concurrency.ErrElectionNotLeader
			}
			fence.Store(&isOwner)
		}
		select {
		case <-ctx.Done():
		case <-time.After(deadline / 2):
		}
	}
	return ctx.Err()
}

// store reports whether the order is stored. The comparison stops a deposed leader, and the order's
// own key makes a retry harmless.
func store(ctx context.Context, client *clientv3.Client, order string) bool {
	isOwner := fence.Load()
	if isOwner == nil {
		return false
	}
	reply, err := client.Txn(ctx).If(*isOwner).Then(clientv3.OpPut("orders/"+order, order)).Commit()
	return err == nil && reply.Succeeded
}

// handle answers with the status 503 unless the action succeeds.
func handle(path string, action func(http.ResponseWriter, *http.Request) bool) {
	http.HandleFunc(path, func(response http.ResponseWriter, request *http.Request) {
		if !action(response, request) {
			response.WriteHeader(http.StatusServiceUnavailable)
		}
	})
}

func serve(client *clientv3.Client) {
	handle("/leader", func(http.ResponseWriter, *http.Request) bool { return fence.Load() != nil })
	handle("/ready", func(http.ResponseWriter, *http.Request) bool { return hasSession.Load() })
	handle("/orders/", func(_ http.ResponseWriter, request *http.Request) bool {
		return store(request.Context(), client, strings.TrimPrefix(request.URL.Path, "/orders/"))
	})
	handle("/orders", func(response http.ResponseWriter, request *http.Request) bool {
		found, err := client.Get(request.Context(), "orders/", clientv3.WithPrefix())
		if err != nil {
			return false
		}
		for _, order := range found.Kvs {
			fmt.Fprintf(response, "%s\n", order.Value)
		}
		return true
	})
	port := 8000
	if len(os.Args) > 1 {
		port, _ = strconv.Atoi(os.Args[1])
	}
	instance, _ := strconv.Atoi(os.Getenv("LAB_INSTANCE"))
	log.Fatal(http.ListenAndServe(fmt.Sprint("127.0.0.1:", port+instance), nil))
}

func main() {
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
	go serve(client)
	process, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	for process.Err() == nil {
		log.Print("the session has ended: ", contend(process, client))
		time.Sleep(100 * time.Millisecond)
	}
}
