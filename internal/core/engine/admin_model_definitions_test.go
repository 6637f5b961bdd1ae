package engine

import (
	"bytes"
	"encoding/json"
	"testing"
)

// TestServed checks that model definitions are replaced by name, and survive replay and restore.
func TestServed(t *testing.T) {
	e := New(Config{})
	var facts []Fact
	do := func(ev Event) error {
		out := e.Step(e.env.Now+1, ev)
		facts = append(facts, out.Facts...)
		return out.Err
	}
	for _, m := range []SetModelDefinition{{"b", json.RawMessage(`{"x": "<1>"}`)}, {"a", json.RawMessage(`{}`)}, {"a", json.RawMessage(`{"gpus":"1"}`)}, {"c", json.RawMessage(`1`)}, {"c", nil}} {
		if err := do(m); err != nil {
			t.Fatal(err)
		}
	}
	if got := e.ModelDefinitions(); len(got) != 2 || got[0].Name != "a" || string(got[0].Model) != `{"gpus":"1"}` {
		t.Errorf("got %q", got)
	}
	n := len(facts)
	if err := do(SetModelDefinition{"a", json.RawMessage(`{"gpus":"1"}`)}); err != nil || len(facts) != n {
		t.Errorf("repeating the update: %v, %d new facts", err, len(facts)-n)
	}
	for _, bad := range []SetModelDefinition{{"", json.RawMessage(`1`)}, {"two\nlines", json.RawMessage(`1`)}, {"x", json.RawMessage(`{`)}, {"x", nil}, {"x", bytes.Repeat([]byte(" "), 1<<20)}} {
		if err := do(bad); err == nil {
			t.Errorf("%q is accepted", bad)
		}
	}
	replayed := New(Config{})
	for _, f := range facts {
		if err := replayed.Replay(e.env.Now, f); err != nil {
			t.Fatal(err)
		}
	}
	want, err := e.Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	restored, err := Restore(Config{}, want)
	if err != nil {
		t.Fatal(err)
	}
	for how, other := range map[string]*Engine{"replayed": replayed, "restored": restored} {
		if got, err := other.Snapshot(); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s: %v\n%s\n%s", how, err, got, want)
		}
	}
}
