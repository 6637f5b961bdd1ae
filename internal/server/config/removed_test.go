package config

import (
	"strings"
	"testing"
)

func TestRemovedKeyWarns(t *testing.T) {
	c, err := Parse("old.yaml", []byte("alerts:\n  for: 5m\n  waiting_above: 7\n"))
	if err != nil {
		t.Fatal(err)
	}
	if c.Alerts.QueuedTasks != 7 {
		t.Errorf("alerts.waiting_above is %d, want 7", c.Alerts.QueuedTasks)
	}
	if w := c.Warnings; len(w) != 1 || !strings.HasPrefix(w[0], "alerts.for is no longer used") {
		t.Errorf("got warnings %q, want one about alerts.for", w)
	}
	if w := Default().removedKeys(); len(w) != 0 {
		t.Errorf("the defaults give warnings %q", w)
	}
}
