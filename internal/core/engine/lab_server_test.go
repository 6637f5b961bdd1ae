package engine_test

import (
	"math"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/accounting"
	"github.com/gpupool/gpupool/internal/server/config"
)

// installedPool has the settings that service install writes.
func installedPool(t *testing.T) work.Pool {
	example, err := config.Parse("config.yaml", []byte(config.Example()))
	if err != nil {
		t.Fatal(err)
	}
	installed := example.WorkPools()[0]
	installed.TTL = 0 // The installer also sets ReserveAfter, which the labs draw.
	return installed
}

// TestLabMembersAct checks that no command of a member takes what is a colleague's.
func TestLabMembersAct(t *testing.T) {
	t.Parallel()
	engine.PlayMembers(t, installedPool(t))
}

// TestLabSettingsCompose draws settings on top of those that service install writes, and checks what a member sees.
func TestLabSettingsCompose(t *testing.T) {
	t.Parallel()
	engine.PlayLabs(t, installedPool(t), func(e *engine.Engine) func() time.Duration {
		ledger := accounting.NewLedger(e)
		return func() (held time.Duration) {
			for _, day := range ledger.Days(0, math.MaxInt)[0].Total {
				for _, micros := range day.Allocated {
					held += time.Duration(micros) * time.Microsecond
				}
			}
			return held
		}
	})
}

// TestDefaultsAreNoNewPolicy checks that default_kind and default_run give the same facts as typing their values, and
// that a pool without them treats a user's submission like any other.
func TestDefaultsAreNoNewPolicy(t *testing.T) {
	t.Parallel()
	engine.PlayTypedDefaults(t, installedPool(t))
}

func TestNoTaskOutrunsItsKindsLimit(t *testing.T) {
	t.Parallel()
	engine.PlayKindLimits(t, installedPool(t))
}

// TestNoTaskStartsDuringMaintenance books all GPUs beside guarantees, notebooks, parked tasks and the models' floor.
func TestNoTaskStartsDuringMaintenance(t *testing.T) {
	t.Parallel()
	engine.PlayMaintenance(t, installedPool(t))
}
