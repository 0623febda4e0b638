// A lab for one test, which runs the service's instances and injects faults.
//
// Copy this file beside your tests, and change options. raft-drill must be on the PATH.
package failover

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"
	"time"
)

const (
	service = "http://127.0.0.1:800$LAB_INSTANCE"
	wait    = 5 * time.Minute
)

var options = []string{
	"--instances=2",
	"--leads=" + service + "/leader",
	"--write=" + service + "/orders/$LAB_NUMBER",
	"--read=" + service + "/orders",
}

var readyLine = regexp.MustCompile(`The lab is ready at (\S+)\n`)

type lab struct {
	t      *testing.T
	folder string
	url    string
}

type verdict struct {
	Outcome string
	Text    string
	Faults  []struct {
		TakeoverMs *int `json:"takeover_ms"`
	}
}

func newLab(t *testing.T) *lab {
	return &lab{t: t, folder: t.TempDir()}
}

// start has the lab start the instances, and waits until one of them leads and takes writes. The
// lab and the instances end with the test.
func (l *lab) start(command ...string) {
	arguments := append([]string{"lab", "run", "--scenario=none", "--report=" + l.folder}, options...)
	process := exec.Command("raft-drill", append(append(arguments, "--"), command...)...)
	log, err := os.Create(filepath.Join(l.folder, "lab.log"))
	l.check(err)
	defer log.Close()
	process.Stdout, process.Stderr = log, log
	l.check(process.Start())
	ended := make(chan struct{})
	go func() {
		_ = process.Wait()
		close(ended)
	}()
	l.t.Cleanup(func() {
		_ = process.Process.Signal(os.Interrupt)
		<-ended
		l.t.Log(l.output())
	})
	deadline := time.After(wait)
	for awaited := l.awaited(); awaited != ""; awaited = l.awaited() {
		select {
		case <-ended:
			l.t.Fatal("the lab has ended: see its output")
		case <-deadline:
			l.t.Fatal("the lab still waits for ", awaited)
		case <-time.After(100 * time.Millisecond):
		}
	}
}

func (l *lab) awaited() string {
	ready := readyLine.FindStringSubmatch(l.output())
	if ready == nil {
		return "its cluster"
	}
	l.url = ready[1]
	var state struct{ Awaited string }
	if err := l.call(http.MethodGet, "state", nil, &state); err != nil {
		return err.Error()
	}
	return state.Awaited
}

func (l *lab) output() string {
	text, _ := os.ReadFile(filepath.Join(l.folder, "lab.log"))
	return string(text)
}

func (l *lab) check(err error) {
	l.t.Helper()
	if err != nil {
		l.t.Fatal(err)
	}
}

func (l *lab) fault(kind, target string) {
	request := map[string]string{"kind": kind, "target": target}
	l.check(l.call(http.MethodPost, "faults", request, new(any)))
}

// verdict waits until the faults have ended, and the application has had its time to recover.
func (l *lab) verdict() (found verdict) {
	l.check(l.call(http.MethodGet, "verdict", nil, &found))
	return found
}

func (l *lab) call(method, path string, body, answer any) error {
	encoded, _ := json.Marshal(body)
	request, _ := http.NewRequest(method, l.url+"api/"+path, bytes.NewReader(encoded))
	response, err := (&http.Client{Timeout: wait}).Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	text, _ := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK || json.Unmarshal(text, answer) != nil {
		return fmt.Errorf("%s: %s", path, text)
	}
	return nil
}
