// A service on etcd's Go client that survives every fault of the lab: a registration under a
// session, two contenders of an election, and a cache of what the leader writes. The lab may have
// --tls and --login.
//
//	raft-drill lab run --strict -- go run careful.go
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"google.golang.org/grpc"
)

const deadline = time.Second

// trust is nil without TLS.
func trust() *tls.Config {
	file := os.Getenv("ETCDCTL_CACERT")
	if file == "" {
		return nil
	}
	roots := x509.NewCertPool()
	if pem, err := os.ReadFile(file); err != nil || !roots.AppendCertsFromPEM(pem) {
		log.Fatalf("%s has no CA: %v", file, err)
	}
	return &tls.Config{RootCAs: roots}
}

// forever runs work again whenever it returns.
func forever(name string, work func(*clientv3.Client) error) {
	config := clientv3.Config{
		Endpoints: strings.Split(os.Getenv("ETCDCTL_ENDPOINTS"), ","),
		TLS:       trust(),
		Username:  os.Getenv("ETCDCTL_USER"),
		Password:  os.Getenv("ETCDCTL_PASSWORD"),
		// Only pings show that the connection of a stream is dead.
		DialKeepAliveTime:    10 * time.Second,
		DialKeepAliveTimeout: 2 * time.Second,
		DialOptions: []grpc.DialOption{
			grpc.WithUserAgent(name), grpc.WithChainUnaryInterceptor(limitOwnCalls),
		},
	}
	client, err := clientv3.New(config)
	// The first login can fail like any call.
	for ; err != nil; client, err = clientv3.New(config) {
		log.Printf("%s cannot connect: %v", name, err)
		time.Sleep(deadline)
	}
	for {
		log.Printf("%s starts over: %v", name, work(client))
		time.Sleep(100 * time.Millisecond)
	}
}

// limitOwnCalls gives a deadline to the calls that the library makes by itself. Without one, a new
// login waits for a long time at a member that is cut off.
func limitOwnCalls(
	ctx context.Context, method string, request, reply any,
	connection *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption,
) error {
	ctx, cancel := context.WithTimeout(ctx, 3*deadline)
	defer cancel()
	return invoke(ctx, method, request, reply, connection, options...)
}

// timely gives one call a deadline. The client sends the next call to another member.
func timely[T any](call func(context.Context) (T, error)) (T, error) {
	ctx, cancel := context.WithTimeout(context.Background(), deadline)
	defer cancel()
	return call(ctx)
}

// inSession runs work under a new lease, with a context that ends with the session.
func inSession(
	client *clientv3.Client, ttl int, work func(context.Context, *concurrency.Session) error,
) error {
	lease, err := timely(func(ctx context.Context) (*clientv3.LeaseGrantResponse, error) {
		return client.Grant(ctx, int64(ttl))
	})
	if err != nil {
		return err
	}
	session, err := concurrency.NewSession(
		client, concurrency.WithLease(lease.ID), concurrency.WithTTL(ttl))
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(context.Background()))
	go func() {
		<-session.Done()
		cancel()
	}()
	err = work(ctx, session)
	session.Orphan()
	// If this fails, the lease expires.
	_, _ = timely(func(ctx context.Context) (*clientv3.LeaseRevokeResponse, error) {
		return client.Revoke(ctx, lease.ID)
	})
	return err
}

func register(client *clientv3.Client) error {
	key := fmt.Sprint("services/web/", os.Getpid())
	return inSession(client, 60, func(ctx context.Context, session *concurrency.Session) error {
		_, err := timely(func(ctx context.Context) (*clientv3.PutResponse, error) {
			return client.Put(ctx, key, "10.0.0.7:80", clientv3.WithLease(session.Lease()))
		})
		if err != nil {
			return err
		}
		<-ctx.Done()
		return ctx.Err()
	})
}

func lead(client *clientv3.Client) error {
	return inSession(client, 10, func(ctx context.Context, session *concurrency.Session) error {
		election := concurrency.NewElection(session, "scheduler")
		if err := election.Campaign(ctx, "candidate"); err != nil {
			return err
		}
		// Only the store knows who leads at the moment of a write.
		leads := clientv3.Compare(clientv3.CreateRevision(election.Key()), "=", election.Rev())
		for ctx.Err() == nil {
			write := clientv3.OpPut("plans/next", time.Now().String())
			done, err := timely(func(ctx context.Context) (*clientv3.TxnResponse, error) {
				return client.Txn(ctx).If(leads).Then(write).Commit()
			})
			if err == nil && !done.Succeeded {
				return concurrency.ErrElectionNotLeader
			}
			time.Sleep(250 * time.Millisecond)
		}
		return ctx.Err()
	})
}

func follow(client *clientv3.Client) error {
	found, err := timely(func(ctx context.Context) (*clientv3.GetResponse, error) {
		return client.Get(ctx, "plans/", clientv3.WithPrefix())
	})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(context.Background()))
	defer cancel()
	next := clientv3.WithRev(found.Header.Revision + 1)
	// The client resumes a broken watch. Without a leader, or after a compaction, the channel closes.
	for response := range client.Watch(ctx, "plans/", clientv3.WithPrefix(), next) {
		err = response.Err()
	}
	return err
}

func main() {
	go forever("web", register)
	go forever("scheduler-a", lead)
	go forever("scheduler-b", lead)
	forever("cache", follow)
}
