package filter

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/state"
)

// claimedModel returns the GPU model that a reservation claims on all hosts that t may use, if there is one.
func (pl *Placer) claimedModel(r *state.Reservation, t *state.Task) (model int, ok bool) {
	theirs, ours := &pl.Tasks[r.Task].Spec.Request, &t.Spec.Request
	sameHosts := theirs.NodeSet == ours.NodeSet && slices.Equal(theirs.Hosts, ours.Hosts)
	anyHost := theirs.NodeSet == "" && len(theirs.Hosts) == 0
	for _, p := range r.Parts {
		if len(p.Slices) > 0 {
			return pl.Cluster.ModelOf(p.Slices[0].GPU), anyHost || sameHosts
		}
	}
	return 0, false
}

// AllClaimed reports whether reservations claim every GPU model that t can use. It spares most tasks a search.
func (pl *Placer) AllClaimed(t *state.Task, reservations []*state.Reservation) bool {
	return !slices.ContainsFunc(pl.Cluster.CandidateModels(t.Pool.Name, t.Request()), func(model int) bool {
		return !slices.ContainsFunc(reservations, func(r *state.Reservation) bool {
			claimed, ok := pl.claimedModel(r, t)
			return ok && claimed == model
		})
	})
}
