// clientv3, after the examples of its package. Arguments: plain|fixed watch|registration|lock.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
)

const ttl, quiet, pause = 10, 4 * time.Second, 300 * time.Millisecond

var fixed = os.Args[1] == "fixed"
var watchdog *time.Timer

// note adds a line to the account, and holds off the watchdog.
func note(what string) {
	if fixed {
		watchdog.Reset(quiet)
	}
	fmt.Printf("%.3f %s\n", float64(time.Now().UnixMilli())/1000, what)
}

func watch(ctx context.Context, client *clientv3.Client) error {
	var start int64
	if fixed {
		found, err := client.Get(ctx, "config-", clientv3.WithPrefix())
		if err != nil {
			return err
		}
		start = found.Header.Revision + 1
		for _, pair := range found.Kvs {
			note(string(pair.Value))
		}
	}
	changes := client.Watch(ctx, "config-", clientv3.WithPrefix(), clientv3.WithRev(start))
	for response := range changes {
		for _, event := range response.Events {
			note(string(event.Kv.Value))
		}
	}
	return nil
}

func registration(ctx context.Context, client *clientv3.Client) error {
	// Keep-alives come after a third of this, which must be sooner than the watchdog.
	lease, err := client.Grant(ctx, ttl-1)
	if err != nil {
		return err
	}
	if _, err := client.Put(ctx, "services/web", "up", clientv3.WithLease(lease.ID)); err != nil {
		return err
	}
	replies, err := client.KeepAlive(ctx, lease.ID)
	if err != nil {
		return err
	}
	for range replies {
		note("refreshed")
	}
	return nil
}

func lock(ctx context.Context, client *clientv3.Client) error {
	session, err := concurrency.NewSession(
		client, concurrency.WithTTL(ttl), concurrency.WithContext(ctx))
	if err != nil {
		return err
	}
	defer session.Orphan()
	mutex := concurrency.NewMutex(session, "nightly")
	for {
		if err := mutex.Lock(ctx); err != nil {
			return err
		}
		if _, err := client.Put(ctx, "results/last", time.Now().String()); err != nil {
			return err
		}
		note("job")
		time.Sleep(200 * time.Millisecond)
		if err := mutex.Unlock(ctx); err != nil {
			return err
		}
		time.Sleep(pause)
	}
}

func attempt() error {
	endpoints := strings.Split(os.Getenv("ETCD_ENDPOINTS"), ",")
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints})
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	if fixed {
		ctx = clientv3.WithRequireLeader(ctx)
		watchdog = time.AfterFunc(quiet, func() {
			cancel()
			// A cancelled Lock deletes its key, and that call can hang too.
			time.Sleep(pause)
			client.Close()
		})
		defer watchdog.Stop()
	}
	return map[string]func(context.Context, *clientv3.Client) error{
		"watch": watch, "registration": registration, "lock": lock,
	}[os.Args[2]](ctx, client)
}

func main() {
	for fixed {
		log.Print(attempt())
		time.Sleep(pause)
	}
	if err := attempt(); err != nil {
		log.Fatal(err)
	}
	// A service outlives a loop that ends without an error.
	time.Sleep(time.Hour)
}
