// Run `go test` in this folder.
package failover

import "testing"

func TestStandbyTakesOverWithoutLosingAnOrder(t *testing.T) {
	lab := newLab(t)
	// The binary of your service goes here.
	lab.start("python3", "../election/careful.py")
	lab.fault("kill-instance", "leader")
	if verdict := lab.verdict(); verdict.Outcome != "passed" {
		t.Fatal(verdict.Text)
	}
}
