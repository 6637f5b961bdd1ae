package protocol

import (
	"slices"

	"github.com/gpupool/gpupool/client/apitype"
)

// PauseCheck says whether a revision's answers survive a sleep with requests in flight. The server also stores this form.
type PauseCheck struct {
	Result string `json:"result"`        // one of apitype.PauseResults
	Why    string `json:"why,omitempty"` // it failed, or could not tell

	// What was checked.
	Version   string `json:"version,omitempty"`    // of the engine
	GPUKind   string `json:"gpu_kind,omitempty"`   // which only the server knows
	HostCache bool   `json:"host_cache,omitempty"` // the engine had one from gpupool
}

// Failed reports whether a pause has damaged answers.
func (c PauseCheck) Failed() bool { return c.Result == apitype.PauseFailed }

// AllowsPause reports whether users' requests may be paused.
func (c PauseCheck) AllowsPause() bool {
	return c.Result == apitype.PausePassed || c.Result == apitype.PauseUnchecked
}

// weight is positive for a verdict, and orders them by which overrules which.
func (c PauseCheck) weight() int {
	return 1 + slices.Index([]string{apitype.PauseUnchecked, apitype.PausePassed, apitype.PauseFailed}, c.Result)
}

// PauseChecks are the verdicts on one revision, oldest first.
type PauseChecks []PauseCheck

// maxPauseChecks bounds the record of a revision that outlives many releases of its engine.
const maxPauseChecks = 16

// With returns the verdicts with another, unless that is pending or adds nothing. It leaves the receiver as it is.
func (all PauseChecks) With(c PauseCheck) PauseChecks {
	same := func(x PauseCheck) bool {
		return x.Version == c.Version && x.GPUKind == c.GPUKind && x.HostCache == c.HostCache
	}
	if i := slices.IndexFunc(all, same); c.weight() == 0 || i >= 0 && all[i].weight() >= c.weight() {
		return all
	}
	all = append(slices.DeleteFunc(slices.Clone(all), same), c)
	return all[max(len(all)-maxPauseChecks, 0):]
}

// On returns the verdicts for a kind of GPU.
func (all PauseChecks) On(gpuKind string) (some PauseChecks) {
	for _, c := range all {
		if c.GPUKind == gpuKind {
			some = append(some, c)
		}
	}
	return some
}

// For returns the verdict that holds for an engine, or a pending one. An engine with a host cache resumes its requests
// from there, so only a failure carries over to it from an engine without one.
func (all PauseChecks) For(version string, hostCache bool) PauseCheck {
	verdict := PauseCheck{Result: apitype.PausePending}
	for _, c := range all {
		if c.Version == version && (c.HostCache || !hostCache || c.Failed()) && c.weight() > verdict.weight() {
			verdict = c
		}
	}
	return verdict
}
