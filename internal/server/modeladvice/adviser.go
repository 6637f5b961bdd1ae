// Package modeladvice tells users how their models fit a pool, and what would make them fit better. It changes nothing.
package modeladvice

import (
	"cmp"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/server/loop"
	"github.com/gpupool/gpupool/internal/server/modelhistory"
)

// Adviser advises on the models of one server. Its methods take those as they are resolved at the time.
type Adviser struct {
	Server   *resolve.Server
	Loop     *loop.Loop
	Endpoint *endpoint.Endpoint
	History  *modelhistory.History
	// SelectedHosts lists the hosts that match a request's node selector. It is nil only if there is no selector.
	SelectedHosts func(work.Request) []string

	contextPlans contextPlans
}

// Fit says how one of all models fits the pool's GPUs.
func (a *Adviser) Fit(rm *resolve.Model, all []*resolve.Model) *apitype.ModelFit {
	fit := a.fit(rm, all)
	if fit.AwakeMiB > 0 {
		fit.ContextAdvice = a.adviseOnSharing(rm, all)
	}
	return fit
}

// likelyDevice is where a model is expected to run.
func (a *Adviser) likelyDevice(rm *resolve.Model) resolve.Device {
	if rm.Spread.Count > 0 {
		return rm.Device
	}
	return cmp.Or(a.Server.Devices(rm.Scheduling.Workers)...) // The first is the smallest, which the pool prefers.
}
