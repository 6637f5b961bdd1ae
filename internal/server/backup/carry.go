package backup

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/fsutil"
	"github.com/gpupool/gpupool/internal/journal/portable"
	"github.com/gpupool/gpupool/internal/server/datadir"
	"github.com/gpupool/gpupool/internal/server/loop"
)

// skippedIDs is how many task IDs a restore leaves out if it cannot tell which were used after the backup.
const skippedIDs = 1_000_000

// CarryOver changes the staged state so that the restore widens no access and reuses no ID. current is an export of the
// journal that it replaces, or nil if there is none that can be read. The warning is for the admin, and may be empty.
func (s *Staged) CarryOver(ctx context.Context, c engine.Config, current []byte) (warning string, err error) {
	installed, err := os.ReadFile(filepath.Join(s.data, datadir.InstallationFile))
	staged, _ := os.ReadFile(filepath.Join(s.Dir, datadir.InstallationFile)) // Without it, the installations differ.
	if same := err != nil || bytes.Equal(installed, staged); same {
		s.keepCurrent(datadir.AdminToken, datadir.AdminToken+".old")
		s.keepCurrent(datadir.MetricsToken)
		s.keepCurrent(auditDir)
	} else { // Another installation has never had these tokens, and so has not revoked them.
		current = nil
	}
	state, seq, err := snapshotOf(ctx, c, s.export)
	if err != nil || seq == 0 {
		return "", err
	}
	var restored, latest carried
	if err := json.Unmarshal(state, &restored); err != nil {
		return "", err
	}
	if newer, last, err := snapshotOf(ctx, c, current); err != nil || last == 0 || json.Unmarshal(newer, &latest) != nil {
		latest = carried{restored.LastTask + skippedIDs, restored.LastBooking + skippedIDs, restored.Tokens}
		warning = fmt.Sprintf("no newer journal of this installation can be read, so tokens that were revoked after the backup are valid again: check gpupool tokens. Task IDs continue at %d", latest.LastTask+1)
	}
	latest = restored.update(latest)
	if reflect.DeepEqual(restored, latest) { // The facts since the last snapshot can stay.
		return warning, nil
	}
	if state, err = latest.patch(state); err != nil {
		return "", err
	}
	return warning, fsutil.Replace(filepath.Join(s.Dir, JournalName), 0o600, func(w io.Writer) error {
		_, err := portable.Export(ctx, &exported{state: state, seq: seq}, w, nil)
		return err
	})
}

// keepCurrent exempts entries of the data directory from the restore, if the first of them exists.
func (s *Staged) keepCurrent(names ...string) {
	if _, err := os.Stat(filepath.Join(s.data, names[0])); err == nil {
		s.replaced = slices.DeleteFunc(s.replaced, func(name string) bool { return slices.Contains(names, name) })
	}
}

// carried is the part of a snapshot that must not go back in time. Its keys are stored data, which never change.
type carried struct {
	LastTask    uint64       `json:"last_id"`
	LastBooking uint64       `json:"last_booking"`
	Tokens      []work.Token `json:"tokens"`
}

// update returns the highest IDs, and the tokens that both states have, with their current secrets.
func (c carried) update(latest carried) carried {
	backedUp := map[string]bool{}
	for _, t := range c.Tokens {
		backedUp[t.ID] = true
	}
	tokens := slices.DeleteFunc(latest.Tokens, func(t work.Token) bool { return !backedUp[t.ID] })
	return carried{max(c.LastTask, latest.LastTask), max(c.LastBooking, latest.LastBooking), tokens}
}

// patch returns a snapshot with these values.
func (c carried) patch(snapshot []byte) ([]byte, error) {
	var keys map[string]json.RawMessage
	values, err := json.Marshal(c)
	if err := errors.Join(err, json.Unmarshal(snapshot, &keys), json.Unmarshal(values, &keys)); err != nil {
		return nil, err
	}
	return json.Marshal(keys)
}

// snapshotOf returns the state of an export as one snapshot, and the number of its last record.
func snapshotOf(ctx context.Context, c engine.Config, export []byte) ([]byte, uint64, error) {
	j := &exported{bytes: export}
	w, err := loop.Recover(ctx, c, j, 0)
	if err == nil {
		err = w.Snapshot(ctx)
	}
	return j.state, j.seq, err
}
