// Run `go test` in this folder.
package failover

import "testing"

func TestStandbyTakesOverFromALeaderThatIsCutOff(t *testing.T) {
	lab := newLab(t)
	// The binary of your service goes here.
	lab.start("python3", "../election/careful.py")
	lab.fault("cut-off", "leader")
	verdict := lab.verdict()
	if verdict.Outcome != "passed" || verdict.Faults[0].TakeoverMs == nil {
		t.Fatal(verdict.Text)
	}
}
