package ledger

import (
	"fmt"
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestClaimsAddUpInEachLedger(t *testing.T) {
	var pod, machine Ledger
	var a, b Holding
	a.Set(10, 10)
	a.Join(&pod)
	a.Join(&machine)
	b.Join(&machine)
	b.Set(30, 30)
	a.Set(20, 5)
	unittest.Equal(t, "pod", fmt.Sprint(pod.Free(100)), "80 95")
	unittest.Equal(t, "machine", fmt.Sprint(machine.Free(100)), "50 65")
	unittest.Equal(t, "claim", []int64{a.MiB(), a.TargetMiB()}, []int64{20, 5})
}
