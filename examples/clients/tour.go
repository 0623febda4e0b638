// A transaction, a watch, a lease and a lock. The arguments are the members' addresses.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	client := must(clientv3.New(clientv3.Config{Endpoints: os.Args[1:]}))
	defer client.Close()

	absent := clientv3.Compare(clientv3.CreateRevision("config/mode"), "=", 0)
	created := must(client.Txn(ctx).If(absent).Then(clientv3.OpPut("config/mode", "fast")).Commit())
	fmt.Println("created:", created.Succeeded)

	changes := client.Watch(clientv3.WithRequireLeader(ctx), "services/",
		clientv3.WithPrefix(), clientv3.WithRev(created.Header.Revision+1))

	// A session is a lease that the client keeps alive.
	session := must(concurrency.NewSession(client, concurrency.WithTTL(30)))
	must(client.Put(ctx, "services/web", "10.0.0.7:80", clientv3.WithLease(session.Lease())))

	lock := concurrency.NewMutex(session, "jobs/report")
	if err := lock.Lock(ctx); err != nil {
		log.Fatal(err)
	}
	wrote := must(client.Txn(ctx).If(lock.IsOwner()).Then(clientv3.OpPut("report", "done")).Commit())
	fmt.Println("wrote under the lock:", wrote.Succeeded)

	session.Close() // releases the lock, and deletes services/web
	for response := range changes {
		for _, event := range must(response.Events, response.Err()) {
			fmt.Println(event.Type, string(event.Kv.Key))
			if event.Type == clientv3.EventTypeDelete {
				return
			}
		}
	}
}
