package models

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
)

// selectorText lists a selector's targets and its split, or returns "" for another model.
func selectorText(m apitype.Model) string {
	if !m.IsSelector() {
		return ""
	}
	parts := []string{"selects among " + strings.Join(m.Targets, ", ")}
	for _, name := range slices.Sorted(maps.Keys(m.Split)) {
		parts = append(parts, fmt.Sprintf("%d %% try %s first", m.Split[name], name))
	}
	return strings.Join(parts, "; ")
}

// selectorRows is the table of models show for a selector.
func selectorRows(m apitype.Model) (rows [][]string) {
	add := func(name, value string) {
		if value != "" {
			rows = append(rows, []string{name, value})
		}
	}
	add("Selector", m.ID)
	add("State", m.State)
	add("Reason", m.Reason)
	add("Kind", m.Kind)
	if m.ContextLength > 0 {
		add("Context", fmt.Sprintf("%d tokens", m.ContextLength))
	}
	add("Aliases", strings.Join(m.Aliases, ", "))
	add("Targets", strings.Join(m.Targets, ", "))
	for _, name := range slices.Sorted(maps.Keys(m.Split)) {
		add("Split", fmt.Sprintf("%s goes first for %d %% of the conversations", name, m.Split[name]))
	}
	if m.Spec != nil {
		add("Patience", cmp.Or(m.Spec.Patience, "5s"))
		add("For", strings.Join(m.Spec.Tenants, ", "))
	}
	for _, c := range m.Choices {
		add("Target "+c.Model, choiceText(c))
	}
	add("Added", time.Unix(m.Created, 0).Format("2006-01-02 15:04"))
	return rows
}

// choiceText returns text such as "40 requests, 2 skipped (2 when it had failed recently)".
func choiceText(c apitype.TargetCount) string {
	var skipped int64
	for _, n := range c.Skips { // map order is irrelevant: a sum
		skipped += n
	}
	text := fmt.Sprintf("%d requests, %d skipped", c.Requests, skipped)
	if skipped > 0 {
		text += " (" + c.ExplainSkips() + ")"
	}
	return text
}
