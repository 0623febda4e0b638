// A load generator on etcd's own Go client, which Kubernetes uses too.
//
//	clientv3 [OPTIONS] put|get|update|list|event|quiet
//
// It prints one line of JSON for `raft-drill summary`, and fails at the first wrong response.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"runtime/debug"
	"strings"
	"time"

	"go.etcd.io/etcd/clientv3"
)

var (
	endpoints   = flag.String("endpoints", "127.0.0.1:2379", "the members' client addresses")
	pids        = flag.String("pids", "", "the members' processes, in the same order")
	clients     = flag.Int("clients", 64, "concurrent requests")
	connections = flag.Int("connections", 8, "connections, spread over the members")
	keys        = flag.Int("keys", 10000, "number of keys")
	valueBytes  = flag.Int("value-bytes", 256, "size of a value")
	seconds     = flag.Int("duration-s", 10, "time to measure")
	threads     = flag.Bool("threads", false, "report the CPU time of each thread of the leader")
	churn       = flag.Bool("churn", false, "list while keys are created all over the range")
	label       = flag.String("label", "", "the system's name in the report")
)

var ctx = context.Background()

// Figures by their units.
type figures map[string]float64

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func members() []string { return strings.Split(*endpoints, ",") }

// Opens `count` connections, to one member after the other.
func connect(count int) []*clientv3.Client {
	all := make([]*clientv3.Client, count)
	for i := range all {
		endpoint := members()[i%len(members())]
		config := clientv3.Config{Endpoints: []string{endpoint}, DialTimeout: 10 * time.Second}
		var err error
		all[i], err = clientv3.New(config)
		must(err)
	}
	return all
}

// The position of the leader among the endpoints.
func leader() int {
	for i, client := range connect(len(members())) {
		status, err := client.Status(ctx, members()[i])
		must(err)
		if status.Leader == status.Header.MemberId {
			return i
		}
	}
	log.Fatal("none of the endpoints leads")
	return 0
}

func main() {
	flag.Parse()
	// The generator shares its cores with the members, so it collects garbage less often.
	debug.SetGCPercent(800)
	loads := map[string]func() (string, figures){
		"put": put, "get": get, "update": update, "list": list, "event": event, "quiet": quiet,
	}
	load, known := loads[flag.Arg(0)]
	if !known || flag.NArg() != 1 || *clients < 1 || *connections < 1 || *keys < *clients {
		fmt.Fprintln(os.Stderr, "usage: clientv3 [OPTIONS] put|get|update|list|event|quiet")
		fmt.Fprintln(os.Stderr, "It needs a connection, a client, and a key for each client.")
		flag.PrintDefaults()
		os.Exit(2)
	}
	what, measured := load()
	line := map[string]any{"label": *label, "what": "clientv3: " + what, "figures": measured}
	must(json.NewEncoder(os.Stdout).Encode(line))
}
