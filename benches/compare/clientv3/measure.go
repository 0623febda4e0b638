// Rates, latencies, and the members' CPU time.

package main

import (
	"fmt"
	"os"
	"path/filepath"
	"sort"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const warmUp = time.Second

func parallel(count int, work func(number int)) {
	var group sync.WaitGroup
	for i := 0; i < count; i++ {
		group.Add(1)
		go func(i int) {
			defer group.Done()
			work(i)
		}(i)
	}
	group.Wait()
}

// Each client sends its next request when it has a response.
func closedLoop(request func(client int)) figures {
	var stopped, measuring atomic.Bool
	var used cpuTimes
	var elapsed time.Duration
	go func() {
		time.Sleep(warmUp)
		before, began := cpuSoFar(), time.Now()
		measuring.Store(true)
		time.Sleep(time.Duration(*seconds) * time.Second)
		measuring.Store(false)
		used, elapsed = cpuSoFar().since(before), time.Since(began)
		stopped.Store(true)
	}()
	byClient := make([][]time.Duration, *clients)
	parallel(*clients, func(client int) {
		for !stopped.Load() {
			began := time.Now()
			request(client)
			if measuring.Load() {
				byClient[client] = append(byClient[client], time.Since(began))
			}
		}
	})
	var latencies []time.Duration
	for _, some := range byClient {
		latencies = append(latencies, some...)
	}
	result := figures{"operations/s": float64(len(latencies)) / elapsed.Seconds()}
	result.addPercentiles("µs", latencies)
	result.addCPU("operation", used, len(latencies))
	return result
}

func (f figures) addPercentiles(unit string, latencies []time.Duration) {
	if len(latencies) == 0 {
		must(fmt.Errorf("no request was answered in %d s", *seconds))
	}
	sort.Slice(latencies, func(a, b int) bool { return latencies[a] < latencies[b] })
	for _, percent := range []int{50, 99} {
		latency := latencies[len(latencies)*percent/100]
		f[fmt.Sprintf("%s, p%d", unit, percent)] = float64(latency.Microseconds())
	}
}

func (f figures) addCPU(unit string, used cpuTimes, count int) {
	reported := -1
	if *threads {
		reported = leader()
	}
	for thread, ns := range used {
		us := float64(ns) / 1e3 / float64(count)
		f["µs of the servers' processors per "+unit] += us
		if thread.member == reported && us >= 0.05 {
			f["µs of the leader's "+thread.name+" per "+unit] += us
		}
	}
}

type thread struct {
	member   int
	id, name string
}

// Nanoseconds on a CPU, from Linux's scheduler statistics.
type cpuTimes map[thread]int64

func cpuSoFar() cpuTimes {
	times := cpuTimes{}
	for member, pid := range strings.FieldsFunc(*pids, func(r rune) bool { return r == ',' }) {
		tasks, _ := filepath.Glob("/proc/" + pid + "/task/*")
		if len(tasks) == 0 {
			must(fmt.Errorf("there is no process %s", pid))
		}
		for _, task := range tasks {
			name, _ := os.ReadFile(task + "/comm")
			statistics, _ := os.ReadFile(task + "/schedstat")
			var ns int64
			// A thread may have ended since the listing.
			if _, err := fmt.Sscan(string(statistics), &ns); err == nil {
				times[thread{member, task, strings.TrimSpace(string(name))}] = ns
			}
		}
	}
	return times
}

func (now cpuTimes) since(before cpuTimes) cpuTimes {
	for thread := range now {
		now[thread] -= before[thread]
	}
	return now
}
