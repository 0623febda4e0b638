// The recipes of etcd's own Go client against a cluster whose leader dies under them.
//
//	clientv3 ENDPOINT...
//
// It prints "kill the leader", and continues once a line comes back.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"sync"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
	"go.etcd.io/etcd/clientv3/leasing"
	"go.etcd.io/etcd/clientv3/mirror"
	"go.etcd.io/etcd/clientv3/namespace"
)

// All of it takes no longer than that, on a machine that does much else.
const waitTime = 120 * time.Second

func must(err error) {
	if err != nil {
		log.Output(2, err.Error())
		os.Exit(1)
	}
}

func expect(holds bool, what string, seen ...interface{}) {
	if !holds {
		log.Output(2, fmt.Sprint(what, ": ", seen))
		os.Exit(1)
	}
}

// Tries again until it succeeds: while there is no leader, calls fail.
func eventually(ctx context.Context, do func() error) {
	for {
		err := do()
		if err == nil {
			return
		}
		expect(ctx.Err() == nil, "waited too long", err)
		time.Sleep(20 * time.Millisecond)
	}
}

func session(c *clientv3.Client) *concurrency.Session {
	s, err := concurrency.NewSession(c, concurrency.WithTTL(30))
	must(err)
	return s
}

// A mutex passes on in order, and its holder keeps it through the leader's death.
func mutexes(ctx context.Context, c *clientv3.Client, killLeader func()) {
	first, second := session(c), session(c)
	held, waiting := concurrency.NewMutex(first, "mutex"), concurrency.NewMutex(second, "mutex")
	must(held.Lock(ctx))
	locked := make(chan bool, 1)
	go func() {
		// The leader may die while it has this request.
		eventually(ctx, func() error { return waiting.Lock(ctx) })
		locked <- true
	}()
	killLeader()
	eventually(ctx, func() error {
		won, err := c.Txn(ctx).If(held.IsOwner()).Then(clientv3.OpPut("fenced", "1")).Commit()
		expect(err != nil || won.Succeeded, "the holder lost its mutex")
		return err
	})
	select {
	case <-locked:
		expect(false, "two hold the mutex")
	default:
	}
	eventually(ctx, func() error { return held.Unlock(ctx) })
	<-locked
	must(waiting.Unlock(ctx))
	must(first.Close())
	must(second.Close())
}

// One is elected after the other, and who observes sees both, through the leader's death.
func elections(ctx context.Context, c *clientv3.Client, killLeader func()) {
	first, second := session(c), session(c)
	one, other := concurrency.NewElection(first, "elect"), concurrency.NewElection(second, "elect")
	must(one.Campaign(ctx, "one"))
	seen := concurrency.NewElection(second, "elect").Observe(ctx)
	expect(string((<-seen).Kvs[0].Value) == "one", "another was elected")
	// A write that is tried again after an unknown outcome may be seen twice.
	sees := func(value string) {
		for found := range seen {
			if string(found.Kvs[0].Value) == value {
				return
			}
		}
		expect(false, "the observer missed", value)
	}
	elected := make(chan bool, 1)
	go func() {
		eventually(ctx, func() error { return other.Campaign(ctx, "other") })
		elected <- true
	}()
	killLeader()
	eventually(ctx, func() error { return one.Proclaim(ctx, "still one") })
	sees("still one")
	select {
	case <-elected:
		expect(false, "two are elected")
	default:
	}
	must(first.Close())
	<-elected
	sees("other")
	eventually(ctx, func() error { return other.Resign(ctx) })
	_, err := other.Leader(ctx)
	expect(err == concurrency.ErrElectionNoLeader, "somebody leads", err)
	must(second.Close())
}

// Concurrent transfers through the leader's death neither lose nor make anything.
func transfers(ctx context.Context, c *clientv3.Client, killLeader func()) {
	const workers, rounds = 4, 25
	for account := 0; account < workers; account++ {
		_, err := c.Put(ctx, fmt.Sprint("account/", account), "100")
		must(err)
	}
	var all sync.WaitGroup
	for worker := 0; worker < workers; worker++ {
		all.Add(1)
		go func(worker int) {
			defer all.Done()
			for round := 0; round < rounds; round++ {
				from, to := fmt.Sprint("account/", worker), fmt.Sprint("account/", (worker+1)%workers)
				done := fmt.Sprint("done/", worker, "/", round)
				eventually(ctx, func() error {
					_, err := concurrency.NewSTM(c, func(stm concurrency.STM) error {
						// Tried again after an unknown outcome, it happens once.
						if stm.Get(done) != "" {
							return nil
						}
						a, _ := strconv.Atoi(stm.Get(from))
						b, _ := strconv.Atoi(stm.Get(to))
						stm.Put(from, strconv.Itoa(a-1))
						stm.Put(to, strconv.Itoa(b+1))
						stm.Put(done, "yes")
						return nil
					})
					return err
				})
				if worker == 0 && round == rounds/2 {
					killLeader()
				}
			}
		}(worker)
	}
	all.Wait()
	accounts, err := c.Get(ctx, "account/", clientv3.WithPrefix())
	must(err)
	for _, kv := range accounts.Kvs {
		expect(string(kv.Value) == "100", "money was lost or made", accounts.Kvs)
	}
}

// Copies a prefix into memory: first what is there, then every change, through the leader's death.
func mirrors(ctx context.Context, c *clientv3.Client, killLeader func()) {
	const writes = 60
	inner := namespace.NewKV(c.KV, "mirror/")
	write := func(number int) {
		eventually(ctx, func() error {
			_, err := inner.Put(ctx, fmt.Sprint(number%7), strconv.Itoa(number))
			return err
		})
	}
	for number := 0; number < writes/2; number++ {
		write(number)
	}
	copied := map[string]string{}
	syncer := mirror.NewSyncer(c, "mirror/", 0)
	base, failed := syncer.SyncBase(ctx)
	for found := range base {
		for _, kv := range found.Kvs {
			copied[string(kv.Key)] = string(kv.Value)
		}
	}
	must(<-failed)
	updates := syncer.SyncUpdates(ctx)
	for number := writes / 2; number < writes; number++ {
		if number == writes*3/4 {
			killLeader()
		}
		write(number)
	}
	last, revision := strconv.Itoa(writes-1), int64(0)
	for copied[fmt.Sprint("mirror/", (writes-1)%7)] != last {
		update, open := <-updates
		expect(open && update.Err() == nil, "the watch ended", update)
		for _, event := range update.Events {
			expect(event.Kv.ModRevision > revision, "an event came again", event)
			revision = event.Kv.ModRevision
			copied[string(event.Kv.Key)] = string(event.Kv.Value)
		}
	}
	there, err := c.Get(ctx, "mirror/", clientv3.WithPrefix())
	must(err)
	for _, kv := range there.Kvs {
		expect(copied[string(kv.Key)] == string(kv.Value), "the copy differs", copied)
	}
}

// Two clients that keep leased keys in memory never read an old value, through the leader's death.
func leasedReads(ctx context.Context, c *clientv3.Client, killLeader func()) {
	one, closeOne, err := leasing.NewKV(c, "leasing/")
	must(err)
	other, closeOther, err := leasing.NewKV(c, "leasing/")
	must(err)
	for number := 0; number < 10; number++ {
		if number == 5 {
			killLeader()
		}
		value := strconv.Itoa(number)
		eventually(ctx, func() error {
			_, err := one.Put(ctx, "leased", value)
			return err
		})
		for _, reader := range []clientv3.KV{other, one, other} {
			eventually(ctx, func() error {
				found, err := reader.Get(ctx, "leased")
				expect(err != nil || string(found.Kvs[0].Value) == value, "an old value was read", found)
				return err
			})
		}
	}
	closeOne()
	closeOther()
}

func main() {
	log.SetFlags(log.Lshortfile)
	ctx, cancel := context.WithTimeout(context.Background(), waitTime)
	defer cancel()
	c, err := clientv3.New(clientv3.Config{Endpoints: os.Args[1:], DialTimeout: 5 * time.Second})
	must(err)
	answers := bufio.NewReader(os.Stdin)
	killLeader := func() {
		fmt.Println("kill the leader")
		_, err := answers.ReadString('\n')
		must(err)
	}
	elections(ctx, c, killLeader)
	leasedReads(ctx, c, killLeader)
	mutexes(ctx, c, killLeader)
	transfers(ctx, c, killLeader)
	mirrors(ctx, c, killLeader)
	must(c.Close())
}
