package engine

import (
	"bytes"
	"encoding/json"
	"flag"
	"os"
	"path/filepath"
	"testing"

	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// testdata/journals holds a journal of each version: short histories with facts of every kind
// that it wrote, each with its snapshot at the end. Each later version must read them.
//
// Before a release, and before facts change, add the next one and commit it:
//
//	go test ./internal/core/engine -run TestJournals -journal 2027-01
//
// Never regenerate one: it represents the journals that users have.
var journal = flag.String("journal", "", "write a journal of this version under this name")

// TestJournals checks that replaying each release's journal gives the state in its snapshot.
func TestJournals(t *testing.T) {
	if *journal != "" {
		writeJournal(t, filepath.Join("testdata", "journals", *journal+".jsonl"))
	}
	files, err := filepath.Glob("testdata/journals/*.jsonl")
	if err != nil || len(files) == 0 {
		t.Fatalf("no journals: %v", err)
	}
	for _, name := range files {
		t.Run(filepath.Base(name), func(t *testing.T) {
			file, err := os.ReadFile(name)
			if err != nil {
				t.Fatal(err)
			}
			e := New(testConfig())
			for i, line := range bytes.Split(bytes.TrimSpace(file), []byte("\n")) {
				if bytes.HasPrefix(line, []byte(`{"version"`)) {
					checkAgainstSnapshot(t, e, line, i+1)
					e = New(testConfig())
					continue
				}
				at, f, err := Decode(line)
				if err == nil {
					err = e.Replay(at, f)
				}
				if err != nil {
					t.Fatalf("line %d: %v", i+1, err)
				}
			}
		})
	}
}

// checkAgainstSnapshot compares a replayed state with the snapshot of the release that wrote the facts.
func checkAgainstSnapshot(t *testing.T, e *Engine, then []byte, line int) {
	t.Helper()
	old, err := Restore(testConfig(), then)
	if err != nil {
		t.Fatalf("line %d: %v", line, err)
	}
	want, err := old.Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	for _, t := range old.Tasks() {
		if replayed := e.Task(t.ID); replayed != nil && t.RestartReason.Code == "" { // Format 8 and older did not store it.
			replayed.RestartReason = work.Reason{}
		}
		if replayed := e.Task(t.ID); replayed != nil && t.Kind == "" { // Format 13 and older did not store it.
			replayed.Kind = ""
		}
		if replayed := e.Task(t.ID); replayed != nil && t.EarlierAttempts == nil { // Format 14 and older did not store them.
			replayed.EarlierAttempts = nil
		}
	}
	if estimate, ok := old.taskStore.PurgedUntil[state.AnyTenant]; ok { // Format 9 and older did not store it.
		if exact := e.PurgedUntil(""); estimate < exact {
			t.Errorf("line %d: the history seems complete from %d, but a task that ended at %d was purged", line, estimate, exact)
		}
		e.taskStore.PurgedUntil = old.taskStore.PurgedUntil
	}
	got, err := e.Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(got, want) {
		i := 0
		for i < min(len(got), len(want)) && got[i] == want[i] {
			i++
		}
		from := max(0, i-200)
		t.Errorf("line %d: the replayed state differs from the recorded one:\ngot  %.400s\nwant %.400s", line, got[from:], want[from:])
	}
	if err := e.Check(); err != nil {
		t.Errorf("line %d: %v", line, err)
	}
}

// writeJournal writes short prefixes of random histories that together contain every kind of fact.
func writeJournal(t *testing.T, name string) {
	missing := map[string]bool{}
	for kind := range state.FactTypes {
		missing[kind] = true
	}
	var all [][]string
	for seed := range uint64(200) {
		all = append(all, someFacts(t, seed))
	}
	var out []byte
	for len(missing) > 0 {
		best := bestPrefix(all, missing)
		if best == nil {
			break
		}
		e := New(testConfig())
		for _, line := range best {
			at, f, _ := Decode([]byte(line))
			if err := e.Replay(at, f); err != nil {
				t.Fatal(err)
			}
			delete(missing, f.Kind())
			out = append(append(out, line...), '\n')
		}
		snapshot, err := e.Snapshot()
		if err != nil {
			t.Fatal(err)
		}
		out = append(append(out, snapshot...), '\n')
	}
	for kind := range missing {
		t.Errorf("no history has a fact %s", kind)
	}
	if err := os.WriteFile(name, out, 0o644); err != nil {
		t.Fatal(err)
	}
}

// someFacts are those of a random history in which a driver brings its own model.
func someFacts(t *testing.T, seed uint64) []string {
	w := newWorld(seed)
	w.keep, w.skipComparison = true, true
	model := testModels[0].Model
	model.Key = "H100-of-its-own"
	err := w.step(Inventory{Site: "other", Models: []gpu.Model{model}})
	if err == nil {
		err = w.setUp()
	}
	if err == nil {
		err = w.step(SetModelDefinition{"m", json.RawMessage(`{"gpus":"1"}`)})
	}
	for range 250 {
		if err == nil {
			err = w.step(w.randomEvent())
		}
		if err == nil && w.tokens.IntN(100) < 5 {
			err = w.step(w.tokenEvent())
		}
		if err == nil && w.rules.IntN(100) < 10 {
			err = w.step(w.ruleEvent())
		}
		if err == nil && len(w.tasks) > 0 && w.terminals.IntN(100) < 5 {
			err = w.step(SetTerminalAttached{Task: w.tasks[w.terminals.IntN(len(w.tasks))], Attached: w.terminals.IntN(2) == 0})
		}
	}
	if err != nil {
		t.Fatal(err)
	}
	return w.facts
}

// bestPrefix returns the prefix with the most missing kinds for its length, or nil.
func bestPrefix(all [][]string, missing map[string]bool) (best []string) {
	most := 0.0
	for _, facts := range all {
		seen := map[string]bool{}
		for i, line := range facts {
			var r record
			if json.Unmarshal([]byte(line), &r) != nil || !missing[r.Kind] || seen[r.Kind] {
				continue
			}
			seen[r.Kind] = true
			if x := float64(len(seen)) / float64(i+150); x > most {
				best, most = facts[:i+1], x
			}
		}
	}
	return best
}
