package models

import (
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// modelWith returns a model with revisions of the form "STATE|FLAGS|FAILURE".
func modelWith(revisions ...string) apitype.Model {
	m := apitype.Model{ID: "m"}
	for i, text := range revisions {
		parts := strings.Split(text+"|", "|")
		m.Spec = &apitype.ModelSpec{Source: "/m", Engine: "vllm", Command: strings.Fields(parts[1])}
		m.History = append(m.History, apitype.ModelHistoryEntry{Number: i + 1, State: parts[0], Failure: parts[2], Spec: *m.Spec})
	}
	return m
}

func TestSetNamesWhatItDropsAndCarriesOver(t *testing.T) {
	for _, c := range []struct {
		history    []string
		base       int
		want, note string
	}{
		{[]string{"failed|--seed 7 --le 8 --lem=1|unrecognized arguments: --lem=1"}, 1, "--seed 7 --le 8 --len 2", "left out: '--lem=1'\n"},
		{[]string{"failed|--seed 7 --len x|argument --len/-l: invalid value"}, 1, "--seed 7 --len 2", ""},
		{[]string{"failed|--seed 7 --len 9 --eager|out of memory"}, 1, "--len 2", "left out: --seed 7 --eager\n"},
		{[]string{"untried|--seed 7 --lem 1", "failed|--seed 7 --lem 1 --len 1|unknown: '--lem'."}, 1, "--seed 7 --len 2", "left out: --lem 1\n"},
		{[]string{"untried|--seed 7", "failed|--seed x|bad --seed"}, 1, "--seed 7 --len 2", "left out: --seed x\n"},
		{[]string{"proven|--seed 7", "failed|--seed 7 --eager|--eager excludes --seed"}, 1, "--seed 7 --len 2", "left out: --eager\n"},
		{[]string{"proven|--seed 7", "untried|--seed 7 --lem 2"}, 2, "--seed 7 --lem 2 --len 2", ": --lem 2\nto drop that, run gpupool models undo m --to 1 "},
		{[]string{"proven|--seed 7", "untried|--seed 7 --len 1"}, 2, "--seed 7 --len 2", ""},
	} {
		before, given, name := modelWith(c.history...), []string{"--len", "2"}, strings.Join(c.history, ", ")
		before.Definition = &before.History[c.base-1].Spec
		u := apitype.ModelUpdate{Fields: []string{"command"}, Spec: apitype.ModelSpec{Command: given}}
		if err := new(app).editCommand(t.Context(), nil, before, &u, source{}); err != nil {
			t.Fatal(err)
		}
		unittest.Equal(t, name, strings.Join(u.Spec.Command, " "), c.want)
		note := carryOverNote(before, modelWith(append(c.history, "untried|"+c.want)...), given, u.Fields)
		if !strings.Contains(note, c.note) || c.note == "" && note != "" {
			t.Errorf("%s: got the note %q, want %q", name, note, c.note)
		}
	}
}

func TestShowAfterAFailedChange(t *testing.T) {
	m := modelWith("proven|--seed 1", "failed|--seed 2|exit 2")
	m.State, m.Reason, m.History[0].Serving = "cold", "no GPU", true
	m.Revision = &apitype.ModelRevision{State: "failed", Failure: "exit 2"}
	var out strings.Builder
	showModel(&out, m, nil)
	unittest.Contains(t, "revision", out.String(), "2 (failed), shown below; engines get revision 1 (proven)")
	busy := apitype.Model{State: "awake", Copies: []apitype.ModelCopy{{Resident: true}, {}, {Resident: true}}}
	unittest.Equal(t, "a resident model", reasonOf(busy), "resident: 2 replicas have their own GPUs")
	unittest.Equal(t, "reason", reasonOf(m), "no GPU; its new revision failed, so its next start uses the previous one: exit 2")
}
