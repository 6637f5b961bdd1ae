package query

import (
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// GPUCounts counts the GPUs of all pools by state.
func (r Reader) GPUCounts() map[engine.GPUState]int {
	st := r.lock()
	defer st.Unlock()
	states, counts := st.GPUStates(), map[engine.GPUState]int{}
	for _, g := range st.GPUs() {
		if !g.Removed() {
			state, _ := states.Of(g.Number)
			counts[state]++
		}
	}
	return counts
}

// KeptForModels counts the empty GPUs that the models' floors keep from other tasks.
func (r Reader) KeptForModels() (n int) {
	st := r.lock()
	defer st.Unlock()
	states := st.GPUStates()
	for _, g := range st.GPUs() {
		if g.Removed() {
			continue
		}
		if state, claim := states.Of(g.Number); state == engine.GPUKept && claim.Floor != nil {
			n++
		}
	}
	return n
}

// stateToAPI returns a GPU's state, and describes its claim without the names that are outside the scope.
func (st *State) stateToAPI(states engine.GPUStates, n int, scope Scope) (string, *apitype.Kept) {
	state, claim := states.Of(n)
	if claim == nil {
		return string(state), nil
	}
	out := &apitype.Kept{For: "task", Text: "a queued task", Until: OptionalTime(claim.Until), Lendable: claim.Lendable}
	switch {
	case claim.Floor != nil:
		out.For, out.Text = "models", describeModels(claim.Floor.Models, scope)
	case claim.Reserve:
		out.For, out.Text = "reserve", "inference and interactive tasks"
	case claim.Task == nil: // Every user may list the bookings.
		out.For, out.Text = "booking", "a booking of "+claim.BookedBy
		if claim.ForMaintenance {
			out.Text = "maintenance"
		}
		if claim.From != 0 {
			out.Text += " from " + claim.From.Text()
			out.From = OptionalTime(claim.From)
		}
	case claim.Task.IsParked():
		out.For, out.Text = "parked", st.describeParked(claim.Task, scope)
	case scope.Includes(claim.Task.Tenant()):
		out.Text = fmt.Sprint("queued task ", claim.Task.ID)
	}
	if claim.IsOpen {
		out.Text += " (jobs may still pass it if their tenant has used no more than its own)"
	}
	return string(state), out
}

// describeParked says whose a parked task is, and for how long it has been idle, to those who may know.
func (st *State) describeParked(t *engine.Task, scope Scope) string {
	var name string
	switch {
	case scope.WholeQueue || scope.Includes(t.Tenant()):
		name = fmt.Sprintf("parked task %d of %s", t.ID, t.Tenant())
	case scope.seesOwner(t):
		name = "a parked task of " + t.Tenant()
	default:
		return "a parked task"
	}
	if t.WakeRequested {
		return name + " (waking)"
	}
	return name + " (idle for " + work.FormatSeconds(st.Now().Sub(t.ParkedIdleSince())) + ")"
}

func describeModels(names []string, scope Scope) string {
	const maxNames = 3
	names = slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !slices.Contains(scope.Models, name) })
	if len(names) == 0 {
		return "models"
	}
	if len(names) > maxNames {
		names = append(names[:maxNames], fmt.Sprint(len(names)-maxNames, " more"))
	}
	return "models (" + strings.Join(names, ", ") + ")"
}
