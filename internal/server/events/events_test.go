package events

import (
	"bytes"
	"encoding/json"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

var (
	now   = work.TimeOf(time.Date(2026, 12, 3, 10, 30, 0, 0, time.UTC))
	since = now.Add(-27 * time.Minute)
	soon  = now.Add(30 * time.Second)
	owner = work.Owner{Task: 7, Epoch: 1, Member: 2}
	two   = &work.Request{GPUs: 2}
	share = work.Slice{GPU: 3, Mode: gpu.ModeShared, Share: &work.Share{Milli: 300, MemMiB: 20 << 10}}
	parts = []work.Part{{Slices: []work.Slice{{GPU: 3, Mode: gpu.ModeWhole}}}}
	why   = work.Reason{Msg: "why"}
)

// descriptions has at least one case for each kind of fact.
var descriptions = []struct {
	fact engine.Fact
	want string
}{
	{engine.Submitted{Spec: &work.Spec{Pool: "p", Priority: work.Normal, Request: *two, Command: []string{"gpupool", "slurm", "_job", "--script=a.sh"}}}, "submitted: 2 whole GPUs in pool p, normal priority: sbatch a.sh"},
	{engine.Submitted{Spec: &work.Spec{Name: "n", Pool: "p", Priority: work.Normal, Request: *two, Elastic: work.Elastic{MaxMilli: 8000}, Command: []string{"run", "it"}}}, "submitted as n: 2 whole GPUs in pool p, normal priority, up to 8: run it"},
	{engine.Submitted{Array: 5, Index: 3, Spec: &work.Spec{Pool: "p", Priority: work.Normal}}, "submitted: no GPU in pool p, normal priority, index 3 of array 5, a lease"},
	{engine.HoldChanged{On: true, By: "tenant a"}, "held by tenant a"},
	{engine.HoldChanged{By: "an admin"}, "released by an admin"},
	{engine.StartTimeReached{}, "has reached its start time"},
	{engine.WebhookFinished{}, "its webhook was delivered"},
	{engine.WebhookFinished{Err: "cannot resolve x"}, "its webhook failed: cannot resolve x"},
	{engine.Checkpointed{}, "checkpointed"},
	{engine.Checkpointed{Finished: true}, "has declared itself finished"},
	{engine.ReservationSet{}, "its reservation is released"},
	{engine.ReservationSet{At: now.Add(time.Hour), Parts: parts, ReclaimVictims: []work.TaskID{4, 5}}, "GPU 3 reserved for it, free about 2026-12-03 11:30Z; preempting task 4, 5"},
	{engine.StateChanged{State: work.Queued}, "is queued"},
	{engine.StateChanged{State: work.Failed, Reason: why}, "has failed: why"},
	{engine.TasksPurged{Tasks: []work.TaskID{1, 2}}, "2 ended tasks were deleted from the history"},

	{engine.Placed{ResumedFromEpoch: 1, Parts: parts}, "resumes on GPU 3"},
	{engine.Placed{Parts: []work.Part{{}}}, "placed on CPU and memory only"},
	{engine.SlicesCreated{Owner: owner}, "member 2: slices are ready"},
	{engine.Started{}, "runs"},
	{engine.Exited{Exit: work.Exit{Code: 3}}, "exited with code 3"},
	{engine.LeaseClosing{NextState: work.Queued, Reason: why}, "is stopping and will be queued: why"},
	{engine.FreeRetry{Err: "busy", RetryAt: soon}, "its slices could not be freed: busy; retrying at 2026-12-03 10:30:30Z"},
	{engine.PodBindingChanged{Part: work.Part{Host: 2, Bound: true}}, "kube-scheduler has bound its pod to host 2"},
	{engine.PodBindingChanged{}, "its pod is not bound yet: it counts against the quota, but holds no GPUs"},
	{engine.StatusNoted{Task: 7, Status: "CrashLoopBackOff"}, "CrashLoopBackOff"},
	{engine.NodeSetChanged{Name: "a", Hosts: []string{"x", "y"}}, "node set a has 2 nodes"},
	{engine.StartProgressed{Task: 7, Epoch: 1, Message: "its image is fetched"}, "is not running yet: its image is fetched"},
	{engine.ProcessStateUnknown{Err: "no disk", RetryAt: soon}, "its state is unknown: no disk; checking again at 2026-12-03 10:30:30Z"},
	{engine.Freed{}, "its slices are free"},
	{engine.ReleaseRequested{Reason: why}, "why"},
	{engine.Renewed{Expires: now.Add(48 * time.Hour)}, "renewed until 2026-12-05 10:30Z"},

	{engine.UtilisationClassified{Utilisation: elastic.Utilisation{Kind: elastic.Idle, Since: since, MemMiB: 20 << 10}}, "its GPUs are idle since 2026-12-03 10:03Z, with 20GiB loaded"},
	{engine.UtilisationClassified{Utilisation: elastic.Utilisation{Kind: elastic.Light, Since: since, Compute: 0.304}}, "low GPU utilisation since 2026-12-03 10:03Z: at most 30 %"},
	{engine.UtilisationClassified{Utilisation: elastic.Utilisation{Kind: elastic.Hot, Since: since}}, "full GPU utilisation since 2026-12-03 10:03Z"},
	{engine.UtilisationClassified{Utilisation: elastic.Utilisation{Kind: elastic.Steady, Since: since}}, "steady GPU utilisation"},
	{engine.UtilisationClassified{}, "GPU utilisation is unknown"},
	{engine.Suspending{Reason: why}, "is being suspended: why"},
	{engine.Suspended{MemMiB: 20 << 10}, "is suspended; its GPUs are being freed, and it held 20GiB of GPU memory"},
	{engine.WakeRequested{By: "tenant ann"}, "woken by tenant ann"},
	{engine.Resuming{}, "is resuming in place"},
	{engine.Resumed{}, "runs again"},
	{engine.MoveFailed{Move: work.MovePark, Err: "no room"}, "park failed: no room; it keeps running unchanged"},
	{engine.MoveFailed{Move: work.MoveWake, Err: "no room"}, "wake failed: no room"},
	{engine.SizeSet{Request: two, By: "an admin"}, "requests 2 whole GPUs, set by an admin"},
	{engine.SizeSet{}, "requests its original size; it is sized automatically"},
	{engine.RestartPlanned{PlannedRestart: engine.RestartPlan{Move: work.MoveResizeByRestart, At: soon, To: two, Preemptor: 12}}, "will be restarted with 2 GPUs at 2026-12-03 10:30:30Z, to make room for task 12"},
	{engine.RestartPlanned{PlannedRestart: engine.RestartPlan{Move: work.MoveResizeByRestart, At: soon, Preemptor: 12, Reason: work.Reason{Msg: "task 12 waits"}}}, "will be restarted at 2026-12-03 10:30:30Z: task 12 waits"},
	{engine.RestartPlanned{PlannedRestart: engine.RestartPlan{Move: work.MoveMigrate, At: soon}}, "will be restarted on other GPUs at 2026-12-03 10:30:30Z"},
	{engine.SpecChanged{Priority: work.High, MaxRuntime: time.Hour, TTL: time.Minute, By: "ann"}, "has high priority, time limit 1h, queue TTL 1m, set by ann"},
	{engine.SpecChanged{Pool: "lab"}, "moves to pool lab, because its pool was removed from the configuration"},
	{engine.SpecChanged{Request: two, By: "ann"}, "requests 2 whole GPUs now, set by ann"},
	{engine.SpecChanged{Priority: work.High}, "has high priority, because its time limit passed while no server was running"},
	{engine.ClaimChanged{ClaimStatus: engine.ClaimStatus{Ended: true}}, "has no claim on its GPUs, which any job may have; it keeps its state"},
	{engine.TerminalAttached{Attached: true}, "a client attached to its terminal"},
	{engine.Warned{At: soon, Reason: why}, "will be preempted at 2026-12-03 10:30:30Z: why"},
	{engine.PutAtRisk{Text: "cannot start"}, "after an admin's change, it cannot start"},
	{engine.RestartCancelled{Reason: "others wait by now"}, "the announced move is cancelled: others wait by now"},
	{engine.Resizing{Owner: owner, Slices: []work.Slice{share}, Reason: why}, "member 2: is being resized to 30% and 20GiB of GPU 3 in place: why"},
	{engine.Resized{}, "is resized"},
	{engine.ShadowDecision{Move: work.MovePark, Reason: why}, "a dynamic pool would park it: why"},

	{engine.PoolSet{Pool: work.Pool{Name: "p", Mode: work.Dynamic}}, "pool p is configured, mode dynamic"},
	{engine.PoolSet{Pool: work.Pool{Name: "p", ConfigPosition: work.PoolRemoved}}, "pool p was removed from the configuration"},
	{engine.Booked{Booking: work.Booking{Tenant: "ann", GPUs: []int{0, 1, 2, 5}, From: soon, To: soon}}, "ann has booked GPUs 0-2, 5 from 2026-12-03 10:30:30Z to 2026-12-03 10:30:30Z"},
	{engine.Booked{Booking: work.Booking{Tenant: "ann", GPUs: []int{0}, From: soon, To: soon, Shrunk: "it has lost GPU 1: why"}}, "ann has booked GPU 0 from 2026-12-03 10:30:30Z to 2026-12-03 10:30:30Z; it has lost GPU 1: why"},
	{engine.ClockSet{}, "the server has started, for the first time in this boot"},
	{engine.ClockSet{Step: 8 * time.Hour}, "the clock was set forward, or the machine was suspended, by 8h"},
	{engine.ClockSet{Step: -time.Minute}, "the clock was set back by 1m"},
	{engine.BookingReviewed{ID: 3}, "booking 3 is in use"},
	{engine.BookingReviewed{ID: 3, UnusedSince: soon}, "booking 3 is not in use"},
	{engine.BookingEnded{ID: 3, Reason: "nobody came"}, "booking 3 has ended: nobody came"},
	{engine.FloorSet{Pool: "main", Floor: &work.Floor{GPUs: 2, Needed: 1}}, "the models of pool main regularly need 2 GPU(s), and recently needed 1 of those"},
	{engine.ScaleOutRequested{Pool: "main", Waiting: 12, GPUs: 3.5}, "pool main requested more GPUs: 12 queued tasks need 3.5 GPUs"},
	{engine.ModeSet{Pool: "p", Mode: work.Static, By: engine.ByThrashGuard, Reason: "9 of 10 moves failed", Log: []string{"x"}}, "pool p is static: automatic fallback: 9 of 10 moves failed; gpupool pools shows the last moves"},
	{engine.ModeSet{Pool: "p", Mode: work.Shadow, By: "ann"}, "pool p is shadow, set by ann"},
	{engine.ModeSet{Pool: "p", Tenant: "a", By: "ann"}, "pool p for tenant a is back in its previous mode, set by ann"},
	{engine.DefaultsSet{}, "the default quotas for new tenants are configured"},
	{engine.TenantSet{Tenant: work.Tenant{Name: "ann"}}, "tenant ann is configured"},
	{engine.TeamSet{Team: work.Tenant{Name: "team/vision"}}, "team vision is configured"},
	{engine.TeamRemoved{Name: "team/vision"}, "team vision is removed"},
	{engine.TenantRemoved{Name: "ann"}, "tenant ann is removed"},
	{engine.TokenSet{Token: work.Token{ID: "abc", Name: "ci", Role: work.RoleTenant, Tenant: "ann"}}, "token abc (ci) is issued, role tenant of tenant ann"},
	{engine.TokenSpent{ID: "abc", Spent: work.Spending{Day: 1, Month: 2}}, "key abc has used 1 tokens today, and 2 this month"},
	{engine.TokenRemoved{ID: "abc"}, "token abc is revoked"},
	{engine.ModelDefinitionSet{Name: "m", Model: []byte("{}")}, "model m is configured"},
	{engine.ModelDefinitionSet{Name: "m"}, "model m is removed"},
	{engine.ModelLearned{Model: gpu.Model{Key: "H100"}}, "discovered GPU model H100"},
	{engine.HostJoined{Pool: "p", Host: gpu.HostInfo{Name: "h", GPUs: make([]gpu.GPUInfo, 2)}}, "host h with 2 GPUs joined pool p"},
	{engine.HostInfoReplaced{Host: 3, Reason: "its owner says so"}, "host 3 is removed: its owner says so"},
	{engine.HostInfoReplaced{Host: 3, Info: gpu.HostInfo{Name: "h", GPUs: make([]gpu.GPUInfo, 2), CPUMilli: 1500, MemMiB: 1024}}, "host h has 2 GPUs, 1.5 CPUs and 1GiB for tasks"},
	{engine.HostAvailabilityChanged{Host: 3, Up: true}, "host 3 can be used"},
	{engine.HostAvailabilityChanged{Host: 3, Reason: why}, "host 3 cannot be used: why"},
	{engine.HostPoolChanged{Host: 3, Pool: "p"}, "host 3 belongs to pool p"},
	{engine.HostSharingChanged{Host: 3, Sharing: gpu.SharingMPS}, "GPUs of host 3 are shared by MPS from now on"},
	{engine.GPUHealthChanged{GPU: 3, Health: gpu.HealthSuspect, QuarantinedUntil: soon, Reason: "XID"}, "GPU 3 is suspect until 2026-12-03 10:30:30Z: XID"},
	{engine.GPUHealthChanged{GPU: 3, Health: gpu.HealthBroken, DriverVerdict: &engine.VerdictRecord{Action: "drain", By: "nvidia", Remedy: "reset it"}}, "GPU 3 is broken (drain, by driver nvidia); to fix it: reset it"},
	{engine.GPUHealthChanged{GPU: 3, Health: gpu.HealthBroken, OperatorVerdict: &engine.VerdictRecord{Action: "drain", By: "ann"}}, "GPU 3 is broken (drain, by ann)"},
	{engine.Faulted{GPU: 3, At: soon, Code: "XID 31", Description: "page fault", Reason: &why}, "GPU 3 reported XID 31 at 2026-12-03 10:30:30Z: page fault; its task had already ended: why"},
}

func TestText(t *testing.T) {
	known := map[string]bool{}
	for _, x := range descriptions {
		known[x.fact.Kind()] = true
		if got := Text(x.fact); got != x.want {
			t.Errorf("%s: got %q, want %q", x.fact.Kind(), got, x.want)
		}
	}
	for kind := range state.FactTypes {
		if !known[kind] {
			t.Errorf("no test case for %s", kind)
		}
	}
}

func TestBackfillText(t *testing.T) {
	f := engine.Placed{Parts: parts}
	f.Backfill.For, f.Backfill.Until = 9, soon
	if got := Text(f); got != "backfilled on GPU 3; it may be preempted from 2026-12-03 10:30Z" {
		t.Errorf("got %q", got)
	}
}

func TestSecretsAreRedacted(t *testing.T) {
	spec := &work.Spec{Env: []string{"KEY=hunter2"}}
	spec.Webhook = "https://example.org/hunter2"
	for _, f := range []engine.Fact{engine.Submitted{Spec: spec}, engine.TokenSet{Token: work.Token{Hash: "hunter2", PreviousHash: "hunter2"}}} {
		if b, err := json.Marshal(Of(1, now, f, "a")); err != nil || bytes.Contains(b, []byte("hunter2")) {
			t.Errorf("got %s, %v", b, err)
		}
	}
	if len(spec.Env) == 0 {
		t.Error("the engine's own spec was modified")
	}
}
