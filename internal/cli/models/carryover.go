package models

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/internal/models/engine"
)

// This file decides what models set keeps of revisions that have not worked, and tells the user.

// lastWorked returns the last revision with which an engine started, or the zero value.
func lastWorked(m apitype.Model) (last apitype.ModelHistoryEntry) {
	for _, r := range m.History {
		if r.State == "started" || r.State == "proven" {
			last = r
		}
	}
	return last
}

func kindOf(m apitype.Model) engine.Kind {
	kind, _ := engine.Find(cmp.Or(m.Definition.Engine, cmp.Or(m.Fit, &apitype.ModelFit{}).Engine, "command")) // The server has checked it.
	return kind
}

// flagsToKeep returns the flags of a model with a source, to which new ones are added. If it has failed and has never
// worked, the mistake may be among them.
func flagsToKeep(m apitype.Model) []string {
	flags, last, kind := m.Definition.Command, latestRevision(m), kindOf(m)
	if last.State != "failed" || lastWorked(m).Number > 0 {
		return flags
	}
	if blamed := kind.FlagsNamedIn(last.Spec.Command, last.Failure); blamed != nil {
		return engine.SubtractFlags(flags, blamed)
	}
	if slices.ContainsFunc(m.History, func(r apitype.ModelHistoryEntry) bool { return r.State != "failed" }) {
		return flags // They are those of an earlier revision, which was never tried.
	}
	return nil
}

// carryOverNote names what a change has left out of a failed revision, or has kept of an untried one. given and fields
// are the flags and the fields that the change itself named.
func carryOverNote(before, after apitype.Model, given, fields []string) string {
	last, next, worked := latestRevision(before), latestRevision(after), lastWorked(before)
	if next.Number <= last.Number || before.Definition == nil {
		return ""
	}
	// onlyIn lists what a has and b lacks.
	onlyIn := func(a, b apitype.ModelSpec) string {
		parts := slices.DeleteFunc(a.Diff(b), func(field string) bool {
			revised := slices.ContainsFunc(before.History, func(r apitype.ModelHistoryEntry) bool { return slices.Contains(r.Changed, field) })
			return !revised || field == "command" || slices.Contains(fields, field)
		})
		flags := engine.SubtractFlags(a.Command, b.Command)
		if flags = engine.SubtractFlags(flags, kindOf(before).FlagsNamedIn(flags, strings.Join(given, " "))); flags != nil {
			parts = append(parts, format.List(flags, " ", shellWord))
		}
		return strings.Join(parts, ", ")
	}
	switch dropped, kept := onlyIn(last.Spec, next.Spec), onlyIn(next.Spec, worked.Spec); {
	case last.State == "failed" && dropped != "":
		return fmt.Sprintf("note: revision %d had failed, so this is left out: %s\n", last.Number, dropped)
	case last.State == "failed" && worked.Number > 0:
		return fmt.Sprintf("note: revision %d had failed, so its change is left out\n", last.Number)
	case last.State == "untried" && worked.Number > 0 && kept != "":
		return fmt.Sprintf("note: carried over from revision %d, which has not run yet: %s\n"+
			"to drop that, run gpupool models undo %s --to %d and repeat this command\n", last.Number, kept, before.ID, worked.Number)
	}
	return ""
}
