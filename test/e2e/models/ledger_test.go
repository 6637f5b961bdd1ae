package models

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/test/harness"
)

// ledgerSample pairs the server's ledgers with what the mock held at the same instant.
//
// The two cannot be read at once. So the mock is listed before and after the ledgers, and only the
// allocations that did not change in between count. That holds however slow the machine is.
type ledgerSample struct {
	ledgers []apitype.ModelGPU
	held    []allocation
	last    map[int]engineEvent // of its engine, by PID of an allocation; absent if the engine did anything meanwhile
	changed bool                // some allocation did not count
}

func (s *modelServer) sampleLedgers(ctx context.Context) (ledgerSample, error) {
	known := len(s.events("", ""))
	before := s.allocations()
	var list apitype.ModelList
	if err := s.api.call(ctx, http.MethodGet, "/v1/models", nil, &list); err != nil {
		return ledgerSample{}, err
	}
	after := s.allocations()
	sample := ledgerSample{ledgers: format.ByGPU(list.GPUs), last: map[int]engineEvent{}, changed: !slices.Equal(before, after)}
	sample.held = slices.DeleteFunc(after, func(a allocation) bool { return !slices.Contains(before, a) })

	ranks := map[int][]int{} // by PID of their engine
	for i, e := range s.events("", "") {
		if pid, err := strconv.Atoi(e.Detail); e.Kind == "rank" && err == nil {
			ranks[e.PID] = append(ranks[e.PID], pid)
		}
		for _, pid := range ranks[e.PID] {
			sample.last[pid] = e
			if i >= known {
				delete(sample.last, pid)
			}
		}
	}
	return sample, nil
}

// check returns the violations of the invariants, and how many engines it could compare exactly:
// a device never holds more than is booked on it, no more is booked than fits, and an engine that is
// not changing state is booked at exactly what it holds.
func (sample ledgerSample) check() (violations []string, compared int) {
	for _, ledger := range sample.ledgers {
		if ledger.BookedMiB > ledger.CapacityMiB {
			violations = append(violations, fmt.Sprintf("more is booked than fits: %+v", ledger))
		}
		for _, device := range ledger.Devices {
			var held int64
			var holders []string
			for _, a := range sample.held {
				if a.uuid != device {
					continue
				}
				held += a.mib
				if mayBeStarting(sample.last[a.pid]) {
					held -= kvBlockMiB
				}
				model := sample.last[a.pid].Model
				holders = append(holders, fmt.Sprintf("%s %d MiB", model, a.mib))
				i := slices.IndexFunc(ledger.Engines, func(e apitype.ModelEngine) bool { return e.Model == model && model != "" && e.Changes == "" })
				if i < 0 {
					continue
				}
				compared++
				if !isBookedAt(ledger.Engines[i], a.mib, sample.last[a.pid]) {
					violations = append(violations, fmt.Sprintf("%s holds %d MiB and is booked as %+v", model, a.mib, ledger.Engines[i]))
				}
			}
			if held > ledger.BookedMiB {
				violations = append(violations, fmt.Sprintf("%s holds %d MiB (%s), more than is booked: %+v", device, held, strings.Join(holders, ", "), ledger))
			}
		}
	}
	return violations, compared
}

// kvBlockMiB is the largest KV cache block of the test models. vLLM rounds its cache to blocks, so no
// booking is more accurate than that until the engine has been measured.
const kvBlockMiB = 13

// mayBeStarting reports whether an engine with this last event may be starting, as far as its worker knows.
func mayBeStarting(last engineEvent) bool {
	return slices.Contains([]string{"", "rank", "loading", "ready"}, last.Kind)
}

// isBookedAt allows one excess: a start that was suspended counts as asleep although the engine never
// slept, and it keeps its awake size until the worker has measured it.
func isBookedAt(e apitype.ModelEngine, mib int64, last engineEvent) bool {
	if e.State == "asleep" && mayBeStarting(last) {
		return e.GPUMiB >= mib-kvBlockMiB
	}
	return e.GPUMiB == mib
}

// auditLedgers checks samples in the background until stop is called.
func (s *modelServer) auditLedgers() (stop func()) {
	const reported = 20
	var auditor sync.WaitGroup
	var samples, comparisons, failures int
	ctx, cancel := context.WithCancel(s.ctx)
	s.t.Cleanup(func() { cancel(); auditor.Wait() })
	auditor.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(50 * time.Millisecond) {
			sample, err := s.sampleLedgers(ctx)
			if err != nil {
				if ctx.Err() == nil {
					s.t.Errorf("reading the ledgers: %v", err)
				}
				return
			}
			violations, compared := sample.check()
			samples, comparisons = samples+1, comparisons+compared
			for _, v := range violations {
				if failures++; failures <= reported {
					s.t.Error(v)
				}
			}
		}
	})
	return func() {
		s.t.Helper()
		cancel()
		auditor.Wait()
		s.t.Logf("ledgers: %d samples, %d exact comparisons of an engine with the mock, %d violations", samples, comparisons, failures)
	}
}

// waitForExactLedgers waits until the ledgers book exactly what the mock holds, engine by engine and
// in total. This finds what the audit cannot: memory that stays booked for an engine that is gone, and
// engines that no ledger knows.
func (s *modelServer) waitForExactLedgers() {
	s.t.Helper()
	var last ledgerSample
	exact := harness.Poll(s.ctx, func() bool {
		sample, err := s.sampleLedgers(s.ctx)
		if err != nil {
			s.t.Fatalf("reading the ledgers: %v\n%+v", err, last)
		}
		last = sample
		var difference int64
		for _, ledger := range sample.ledgers {
			difference += ledger.BookedMiB * int64(len(ledger.Devices))
		}
		for _, a := range sample.held {
			difference -= a.mib
		}
		violations, compared := sample.check()
		return !sample.changed && violations == nil && compared == len(sample.held) && difference == 0
	})
	if !exact {
		s.t.Fatalf("the ledgers do not come to match the mock: %+v", last)
	}
}
