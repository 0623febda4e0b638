// A lab for one test, in which the test starts instances and injects faults.
//
// Copy this file beside your tests, and change leads. raft-drill must be on the PATH.
package failover

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"
)

const (
	leads     = "http://127.0.0.1:800$LAB_INSTANCE/leader"
	instances = 2
	wait      = 5 * time.Minute
)

type lab struct {
	t         *testing.T
	url       string
	variables []string
}

type verdict struct {
	Outcome string
	Text    string
	Faults  []struct {
		TakeoverMs *int `json:"takeover_ms"`
	}
}

// newLab starts a lab, which ends with the test.
func newLab(t *testing.T) *lab {
	command := exec.Command(
		"raft-drill", "lab", "--ports=free", fmt.Sprint("--instances=", instances), "--leads="+leads)
	output, err := command.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	l := &lab{t: t}
	l.run(command, os.Interrupt)
	for lines := bufio.NewScanner(output); lines.Scan(); {
		if url := strings.TrimPrefix(lines.Text(), "The lab is ready at "); url != lines.Text() {
			l.url = url
			go io.Copy(io.Discard, output)
			return l
		}
		variable := strings.TrimPrefix(lines.Text(), "export ")
		l.variables = append(l.variables, strings.ReplaceAll(variable, "'", ""))
	}
	t.Fatal("the lab did not start")
	return nil
}

// run starts the command, and ends it with the signal after the test.
func (l *lab) run(command *exec.Cmd, signal os.Signal) {
	command.Stderr = os.Stderr
	if err := command.Start(); err != nil {
		l.t.Fatal(err)
	}
	l.t.Cleanup(func() {
		_ = command.Process.Signal(signal)
		_ = command.Wait()
	})
}

// start starts the instances, and waits until all of them have called and one of them leads.
func (l *lab) start(program string, arguments ...string) {
	for number := 1; number <= instances; number++ {
		command := exec.Command(program, arguments...)
		command.Env = append(append(os.Environ(), l.variables...), fmt.Sprint("LAB_INSTANCE=", number))
		l.run(command, os.Kill)
	}
	for deadline := time.Now().Add(wait); ; time.Sleep(100 * time.Millisecond) {
		var state struct{ Awaited string }
		l.call(http.MethodGet, "state", nil, &state)
		if state.Awaited == "" {
			return
		}
		if time.Now().After(deadline) {
			l.t.Fatal("the lab still waits for ", state.Awaited)
		}
	}
}

func (l *lab) fault(kind, target string) {
	l.call(http.MethodPost, "faults", map[string]string{"kind": kind, "target": target}, new(any))
}

// verdict waits until the faults have ended, and the application has had its time to recover.
func (l *lab) verdict() (found verdict) {
	l.call(http.MethodGet, "verdict", nil, &found)
	return found
}

func (l *lab) call(method, path string, body, answer any) {
	encoded, _ := json.Marshal(body)
	request, _ := http.NewRequest(method, l.url+"api/"+path, bytes.NewReader(encoded))
	response, err := (&http.Client{Timeout: wait}).Do(request)
	if err != nil {
		l.t.Fatal(err)
	}
	defer response.Body.Close()
	text, _ := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK || json.Unmarshal(text, answer) != nil {
		l.t.Fatalf("%s: %s", path, text)
	}
}
