package loop

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/journal/memory"
)

// TestReleaseHistories recovers what each release stored while it ran its own engine scenarios:
// facts of every kind, and a snapshot every few steps. Every snapshot must open with all its values,
// the facts after it must lead to the next one, and scheduling must go on from there.
func TestReleaseHistories(t *testing.T) {
	files, err := filepath.Glob("../../../testdata/releases/*/histories.jsonl.gz")
	if err != nil || len(files) == 0 {
		t.Fatalf("no histories: %v", err)
	}
	var cfg engine.Config
	for _, m := range gpu.Builtin() {
		cfg.Models = append(cfg.Models, gpu.NewGeometry(m))
	}
	for _, file := range files {
		t.Run(filepath.Base(filepath.Dir(file)), func(t *testing.T) {
			t.Parallel()
			for i, history := range bytes.Split(gunzip(t, file), []byte("\n\n")) {
				if testing.Short() && i%shortSample != 0 && !rareFact.Match(history) {
					continue
				}
				if err := recoverHistory(t, cfg, history); err != nil {
					t.Errorf("history %d: %v", i, err)
				}
			}
		})
	}
}

// make test takes one history in shortSample, and all that need a migration.
const shortSample = 8

var rareFact = regexp.MustCompile(`"k":"(rollout|pair)\.|"moving":true`)

func gunzip(t *testing.T, file string) []byte {
	t.Helper()
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	r, err := gzip.NewReader(bytes.NewReader(b))
	if err == nil {
		b, err = io.ReadAll(r)
	}
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func recoverHistory(t *testing.T, cfg engine.Config, history []byte) error {
	var previous []byte
	var tail [][]byte
	n := 0
	for line := range bytes.Lines(history) {
		if n++; !bytes.HasPrefix(line, []byte(`{"version"`)) {
			tail = append(tail, line)
			continue
		}
		if err := recoverAs(t, cfg, line, nil, line, moved); err != nil {
			return fmt.Errorf("the snapshot in line %d: %w", n, err)
		}
		ignore := recomputed
		if slices.ContainsFunc(tail, toBackOfQueue.Match) {
			ignore = recomputedWithTurn
		}
		if err := recoverAs(t, cfg, previous, tail, line, ignore); err != nil {
			return fmt.Errorf("the facts before line %d: %w", n, err)
		}
		previous, tail = bytes.TrimSpace(line), nil
	}
	return recoverAs(t, cfg, previous, tail, []byte("{}"), moved)
}

// movedPaths matches the values of format 1 that are stored in another shape now. Books.Check covers the
// statistics among them, and the engine's TestFormat1Moves the reservations.
const movedPaths = `^\.(version|books\.open\..*|leases\.called|tasks\.shade\.(milli|held|until|woken)|lines\.kept\.(moving|victims)|parted\..*)$`

var (
	moved = regexp.MustCompile(movedPaths)
	// recomputed also matches what a replay derives by this release's rules: statistics, the count of
	// failed starts, and the wording of a reason.
	recomputed = regexp.MustCompile(movedPaths + `|^\.(now$|books\.|lines\.(shadow|debts|guard\.(jitter|notes))\.|tasks\.(failures|reason))`)
	// Where the back of the queue is depends on this release's weight of fair share.
	toBackOfQueue      = regexp.MustCompile(`"state":"queued","reason":\{"code":"(` + string(work.Requeued+"|"+work.TimeLimitReached) + `)"`)
	recomputedWithTurn = regexp.MustCompile(recomputed.String() + `|^\.tasks\.turn$`)
)

// recoverAs recovers from a snapshot and facts, and expects every value of want in the state.
func recoverAs(t *testing.T, cfg engine.Config, snapshot []byte, facts [][]byte, want []byte, ignore *regexp.Regexp) error {
	ctx, j := t.Context(), memory.New()
	if snapshot != nil {
		if err := j.Restore(ctx, 1, snapshot); err != nil {
			return err
		}
	}
	if len(facts) > 0 {
		if _, err := j.Append(ctx, facts); err != nil {
			return err
		}
	}
	w, err := Recover(ctx, cfg, j, 0)
	if err != nil {
		return err
	}
	check := w.Check
	if !bytes.Contains(snapshot, []byte(`"books"`)) { // recorded from an engine alone, which a server never stores
		check = w.Engine.Check
	}
	if err := check(); err != nil {
		return err
	}
	var before, after map[string]any
	if err := json.Unmarshal(want, &before); err != nil {
		return err
	}
	if err := w.Snapshot(ctx); err != nil {
		return err
	}
	if err := j.Load(ctx, func(_ uint64, b []byte) error { return json.Unmarshal(b, &after) }, nil); err != nil {
		return err
	}
	if lost := lostValues("", before, asFormat1(after), ignore); len(lost) > 0 {
		return fmt.Errorf("values differ:\n%s", strings.Join(lost, "\n"))
	}
	w.Decide(w.Engine.Now().Add(time.Minute), engine.ResendAfterRecovery{})
	w.Decide(w.Engine.Now().Add(time.Hour), engine.Tick{})
	return check()
}

// asFormat1 copies the statistics of each pool to where format 1 kept them.
func asFormat1(state map[string]any) map[string]any {
	lines, _ := state["lines"].([]any)
	for i, line := range lines {
		line, books := line.(map[string]any), state["books"].(map[string]any)["pools"].([]any)[i].(map[string]any)
		if engineGuard, has := line["guard"].(map[string]any); has {
			maps.Copy(books["guard"].(map[string]any), engineGuard)
		}
		line["guard"], line["shadow"], line["debts"] = books["guard"], books["shadow"], books["debts"]
	}
	return state
}

// lostValues lists the values in before that after lacks or has changed. Paths have no indexes.
func lostValues(path string, before, after any, ignore *regexp.Regexp) (lost []string) {
	switch before := before.(type) {
	case map[string]any:
		after, _ := after.(map[string]any)
		for key, value := range before {
			lost = append(lost, lostValues(path+"."+key, value, after[key], ignore)...)
		}
	case []any:
		after, _ := after.([]any)
		for i, value := range before {
			var now any
			if i < len(after) {
				now = after[i]
			}
			lost = append(lost, lostValues(path, value, now, ignore)...)
		}
	default:
		if before != nil && before != after && !ignore.MatchString(path) {
			lost = append(lost, fmt.Sprintf("%s was %v and is %v", path, before, after))
		}
	}
	return lost
}
