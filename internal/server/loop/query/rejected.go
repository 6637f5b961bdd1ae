package query

import "github.com/gpupool/gpupool/client/apitype"

// SetRejectedPods replaces the list of pods that cannot be queued. It is not stored, since the site reports it
// repeatedly. It needs no lock.
func (r Reader) SetRejectedPods(all []apitype.RejectedPods) { r.state.rejectedPods.Store(&all) }

// RejectedPods returns the pods in a scope that cannot be queued.
func (r Reader) RejectedPods(scope Scope) []apitype.RejectedPods {
	visible := []apitype.RejectedPods{}
	for _, pods := range *r.state.rejectedPods.Load() {
		if scope.Includes(pods.Tenant) {
			visible = append(visible, pods)
		}
	}
	return visible
}
