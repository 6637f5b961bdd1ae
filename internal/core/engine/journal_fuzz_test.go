package engine

import (
	"bytes"
	"encoding/json"
	"reflect"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/forecast"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// sampleFacts has one fact of each kind, with every field filled.
func sampleFacts() []Fact {
	o := work.Owner{Task: 1, Epoch: 2, Member: 0}
	part := work.Part{Host: 0, CPUMilli: 5, MemMiB: 6, Slices: []work.Slice{
		{GPU: 0, Mode: gpu.ModeMIG, Profile: "1g.10gb", Start: 3, Milli: 143},
		{GPU: 1, Mode: gpu.ModeShared, Share: &work.Share{Milli: 300, MemMiB: 10}, Milli: 300}}}
	spec := work.Spec{Name: "n", Tenant: "a", Pool: "p", Priority: work.Low, Class: work.Training, Command: []string{"x", "y"}, Dir: "/", Env: []string{"A=1"}, Secrets: []string{"B=b"},
		Request: work.Request{Milli: 300, GPUMemMiB: 7, Isolation: work.IsolationAny, Models: []string{"T4"}, Members: 2, CPUMilli: 5, MemMiB: 6},
		Grace:   time.Second, TTL: time.Minute, LeaseTTL: time.Hour, IdempotencyKey: "k",
		MaxRuntime: time.Hour, Estimate: time.Minute, CheckpointInterval: time.Second, Deadline: 7, After: []work.TaskID{1}, AfterAny: []work.TaskID{2}, Hold: true,
		Array: &work.Array{First: 1, Last: 9, Step: 2, Limit: 3}}
	weight := 0.5
	pool := work.Pool{Name: "p", Hosts: []string{"h*"}, Mode: work.Dynamic, TTL: time.Hour, PriorityWeight: &weight, MaxQueueLength: 100, BackPressureFraction: 0.8, BacklogThreshold: 10,
		BorrowFrom: []string{"q"}, ScaleOutEvery: time.Minute, LatencyReserveGPUs: 1.5, MinRuntime: time.Minute, PreemptPerHour: 3}
	why := work.CreateSlicesFailed.Reasonf("because")
	return []Fact{
		PoolSet{Pool: pool},
		TenantSet{Tenant: work.Tenant{Name: "a", LimitGPUs: 1.5, GuaranteeGPUs: 0.5, MaxWaiting: 4, MaxRunning: 5, Weight: 2, Tokens: []string{"t"}}},
		TenantRemoved{Name: "a"},
		TeamSet{Team: work.Tenant{Name: "team/x", Members: []string{"a", "@g"}, Position: 1, Overrides: []work.Override{
			{Until: 7, Fields: []work.QuotaField{work.FieldLimit}, Values: work.Tenant{LimitGPUs: 8}, Missed: true},
		}}},
		TeamRemoved{Name: "team/x"},
		DefaultsSet{Defaults: work.Tenant{Name: work.TenantDefaultsName, LimitModels: map[string]float64{"T4": 0}, LimitCPUMilli: 1, LimitMemMiB: 2}},
		TokenSet{Token: work.Token{ID: "i", Name: "n", Role: work.RoleViewer, Tenant: "a", ReadOnly: true, Hash: "h", PreviousHash: "o", PreviousExpires: 1, Created: 2, Rotated: 3, Expires: 4}},
		TokenRemoved{ID: "i", Tenant: "a"},
		ModelLearned{Model: gpu.Builtin()[0]},
		HostJoined{Host: gpu.HostInfo{Name: "h", Driver: "d", CPUMilli: 1, MemMiB: 2, Labels: map[string]string{"k": "v"}, GPUs: []gpu.GPUInfo{{ID: "g", Model: "T4"}}}, Pool: "p"},
		HostInfoReplaced{Host: 1, Info: gpu.HostInfo{Name: "h1", GPUs: []gpu.GPUInfo{{ID: "GPU-9", Model: "T4"}}}, Pool: "main", GPUs: []int{7}},
		HostAvailabilityChanged{Host: 1, Up: true, Reason: why},
		HostPoolChanged{Host: 1, Pool: "q"},
		GPUHealthChanged{GPU: 1, Health: gpu.HealthSuspect, AllocFailures: 3, QuarantinedUntil: 9, Reason: "why"},
		GPUHealthChanged{GPU: 1, Health: gpu.HealthDraining, Reason: "why", QuarantineReason: "no", QuarantinedUntil: 9, Since: 4, OperatorVerdict: &VerdictRecord{Action: gpu.VerdictDrain, Reason: "why", By: "ann", At: 4},
			DriverVerdict: &VerdictRecord{Action: gpu.VerdictCordon, Reason: "XID 63", By: "nvidia", Remedy: "nvidia-smi", At: 3}},
		HostSharingChanged{Host: 1, Sharing: gpu.SharingMPS},
		Faulted{GPU: 1, At: 5, Code: "XID 31", Description: "page fault", Owner: work.Owner{Task: 2, Epoch: 1}, Reason: &work.Reason{Code: work.ExitCode, Msg: "why"}},
		ReleaseRequested{Task: 2, Epoch: 1, Cancelled: true, Reason: work.Reason{Code: work.Running, Msg: "why"}},
		Submitted{Task: 1, Spec: &spec, Prediction: forecast.Forecast{P50: 1, P90: 2, Typical: 3, Basis: forecast.TenantTask, Samples: 4}, Array: 5, Index: 6, RerunOf: 1, OnEndOf: 2},
		StartTimeReached{Task: 1}, WebhookFinished{Task: 1, Err: "why"},
		HoldChanged{Task: 1, On: true, By: "ann"},
		Checkpointed{Task: 1, Finished: true},
		ReservationSet{Task: 1, At: 8, Parts: []work.Part{part}, ReclaimVictims: []work.TaskID{2}, OtherVictims: []work.TaskID{3}, Uncertain: true, Since: 7, KeptMilli: 1000, ReviewAt: 10, OpenUntil: 11, Before: 5, Renewed: true, LegacyDue: 9},
		ScaleOutRequested{Pool: "p", Waiting: 11, GPUs: 4.5},
		Placed{Task: 1, Epoch: 2, Parts: []work.Part{part}, ResumedFromEpoch: 3, Backfill: state.Backfill{For: 4, Until: 5, Stays: true}, Loan: state.FloorLoan, KeepsLentGPUs: true},
		FloorSet{Pool: "p", Floor: &work.Floor{GPUs: 2}},
		SlicesCreated{Owner: o, Devices: []string{"MIG-1"}},
		Started{Owner: o},
		Exited{Owner: o, Exit: work.Exit{Code: 137, Signal: "SIGKILL", OOM: true, LostReason: "how"}},
		StateChanged{Task: 1, State: work.Yielding, Reason: why},
		LeaseClosing{Task: 1, Epoch: 2, NextState: work.Queued, Reason: why, Interrupted: true},
		FreeRetry{Owner: o, FailedCommands: 3, RetryAt: 4, Err: "busy"},
		ProcessStateUnknown{Owner: o, FailedCommands: 3, RetryAt: 4, Err: "no space left on device"},
		StartProgressed{Task: 7, Epoch: 2, Message: "its image is fetched"},
		Freed{Owner: o},
		PodBindingChanged{Owner: o, Part: work.Part{Host: 1, QuotaOnlyMilli: 2000, Bound: true}}, StatusNoted{Task: 7, Status: "CrashLoopBackOff"}, NodeSetChanged{Name: "a", Hosts: []string{"h"}},
		Renewed{Task: 1, Epoch: 2, Expires: 3},
		TasksPurged{Tasks: []work.TaskID{1, 2}, OnRequest: true},
		UtilisationClassified{Task: 1, Utilisation: elastic.Utilisation{Kind: elastic.Idle, Since: 7, Compute: 0.5, MemMiB: 8}},
		Suspending{Owner: o, Reason: why, Preemptor: 7, By: "ann", IdleSince: 5, LegacyResumes: true}, ClaimChanged{Task: 3, ClaimStatus: ClaimStatus{Ended: true, BlocksJob: true, EmptyGPUs: []int{1}}}, PutAtRisk{Task: 3, Risk: riskBlocked, Text: "cannot start"},
		Suspended{Owner: o, MemMiB: 9, PinnedToOriginalGPUs: true, CopyRate: 2000},
		WakeRequested{Task: 1, By: "ann"},
		Resuming{Owner: o},
		Resumed{Owner: o},
		MoveFailed{Task: 1, Move: work.MovePark, Err: "how"},
		SizeSet{Task: 3, Request: &work.Request{GPUs: 2}, By: "ann"}, RestartPlanned{Task: 3, PlannedRestart: RestartPlan{Move: work.MoveResizeByRestart, At: 9, To: &work.Request{GPUs: 2}, Preemptor: 4, Cost: elastic.ParkCost(1000), Reason: work.Resized.Reasonf("why")}},
		SpecChanged{Task: 3, Priority: work.Low, MaxRuntime: time.Hour, TTL: time.Minute, By: "ann", RuntimeLimitExempt: true, PriorityGranted: true, Amended: true, Pool: "p", Request: &work.Request{GPUs: 1}, Begin: new(work.Time(9)), Token: new("3f0a"), Prediction: &forecast.Forecast{P90: time.Hour}}, TerminalAttached{Task: 3, Attached: true}, Warned{Task: 3, At: 9, Reason: work.TimeLimitReached.Reasonf("why"), ForBooking: true},
		Booked{Booking: work.Booking{ID: 1, Tenant: "a", Pool: "p", GPUs: []int{0, 2}, From: 3, To: 4, By: "ann"}},
		BookingReviewed{ID: 1, ReviewAt: 2, UnusedSince: 3}, BookingEnded{ID: 1, Reason: "why", Missed: true}, ClockSet{Boot: Boot{ID: "b", Zero: 1}, Step: -time.Hour}, TokenSpent{ID: "a", Spent: work.Spending{Date: "2027-01-31", Day: 1, Month: 2}}, ModelDefinitionSet{Name: "m", Model: json.RawMessage(`{"a":1}`)},
		RestartCancelled{Task: 3, Reason: "why"}, Resizing{Owner: work.Owner{Task: 3, Epoch: 2}, Slices: []work.Slice{{GPU: 1, Mode: gpu.ModeShared, Share: &work.Share{Milli: 500, MemMiB: 100}, Milli: 500}}, Reason: work.Resized.Reasonf("why")},
		Resized{Owner: work.Owner{Task: 3, Epoch: 2}},
		ModeSet{Pool: "p", Mode: work.Static, By: "ann", Reason: "why", Log: []string{"log"}, Tenant: "a"}, ShadowDecision{Task: 1, Move: work.MovePark, Reason: why},
	}
}

// TestFactsRoundTrip: each kind of fact is read as it was written.
func TestFactsRoundTrip(t *testing.T) {
	kinds := map[string]bool{}
	for _, f := range sampleFacts() {
		kinds[f.Kind()] = true
		b, err := Encode(42, f)
		if err != nil {
			t.Fatal(err)
		}
		at, got, err := Decode(b)
		if err != nil || at != 42 || !reflect.DeepEqual(got, f) {
			t.Errorf("%s: got %+v, %v", b, got, err)
		}
		var stored struct {
			F struct {
				Task  work.TaskID
				Owner work.Owner
			}
		}
		if err := json.Unmarshal(b, &stored); err != nil || TaskOf(f) != max(stored.F.Task, stored.F.Owner.Task) {
			t.Errorf("TaskOf(%s) = %d, %v", b, TaskOf(f), err)
		}
	}
	if len(kinds) != len(state.FactTypes) {
		t.Errorf("%d kinds of facts are sampled, there are %d", len(kinds), len(state.FactTypes))
	}
}

func TestDecodeRefuses(t *testing.T) {
	for in, words := range map[string]string{
		``:                             "fact is not readable",
		`{"at":1}`:                     `fact of kind "" is not known to this version of gpupool: use the version that wrote the journal, or a newer one`,
		`{"at":1,"k":"task.x","f":{}}`: `fact of kind "task.x" is not known`,
		`{"at":1,"k":"task.placed"}`:   "fact task.placed is not readable",
		`{"at":1,"k":"task.placed","f":{"new":1}}`:                                                     `unknown field "new"`,
		`{"at":1,"k":"model.learned","f":{"model":{"key":"x","units":40,"slices":7,"profiles":[{}]}}}`: "expected 0 to 16 memory units",
	} {
		if _, f, err := Decode([]byte(in)); err == nil || !bytes.Contains([]byte(err.Error()), []byte(words)) {
			t.Errorf("%s: got %+v, %v, wanted %q", in, f, err, words)
		}
	}
}

// FuzzDecode checks that decoded facts survive a round trip, and that neither decoding nor replaying arbitrary
// input panics.
func FuzzDecode(f *testing.F) {
	for _, x := range sampleFacts() {
		b, err := Encode(1, x)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	base := midway(f)
	f.Fuzz(func(t *testing.T, b []byte) {
		at, x, err := Decode(b)
		if err != nil {
			return
		}
		once, err := Encode(at, x)
		if err != nil {
			t.Fatalf("encoding the decoded value: %v", err)
		}
		at2, y, err := Decode(once)
		if err != nil {
			t.Fatalf("decoding the encoded value: %v", err)
		}
		if again, err := Encode(at2, y); err != nil || !bytes.Equal(once, again) {
			t.Fatalf("%s became %s, %v", once, again, err)
		}
		e, err := Restore(testConfig(), base)
		if err != nil {
			t.Fatal(err)
		}
		if err := e.Replay(at, x); err == nil {
			_, _ = e.Snapshot()
		}
	})
}

// FuzzRestore checks that arbitrary input gives an error, or an engine whose own snapshot can be restored.
func FuzzRestore(f *testing.F) {
	f.Add(midway(f))
	f.Add([]byte(`{"version":1}`))
	f.Add([]byte(`{"version":2}`))
	f.Add([]byte(`{"version":1,"tasks":[null],"leases":[{"task":1,"parts":[null]}]}`))
	f.Add([]byte(`{"version":1,"models":[{"key":"x","units":60,"slices":1,"profiles":[{"name":"a"}]}]}`))
	f.Fuzz(func(t *testing.T, b []byte) {
		e, err := Restore(testConfig(), b)
		if err != nil {
			return
		}
		once, err := e.Snapshot()
		if err != nil {
			t.Fatalf("a restored engine cannot be written: %v", err)
		}
		again, err := Restore(testConfig(), once)
		if err != nil {
			t.Fatalf("%s cannot be read again: %v", once, err)
		}
		if twice, err := again.Snapshot(); err != nil || !bytes.Equal(once, twice) {
			t.Fatalf("%s became %s, %v", once, twice, err)
		}
	})
}

// midway returns a snapshot from the middle of a random history.
func midway(f *testing.F) []byte {
	w := newWorld(3)
	if err := w.setUp(); err != nil {
		f.Fatal(err)
	}
	for range 40 {
		if err := w.step(w.randomEvent()); err != nil {
			f.Fatal(err)
		}
	}
	b, err := w.e.Snapshot()
	if err != nil {
		f.Fatal(err)
	}
	return b
}
