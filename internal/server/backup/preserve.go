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
	"github.com/gpupool/gpupool/internal/server/tokenlog"
	"github.com/gpupool/gpupool/internal/site/accounts"
)

// skippedIDs is how many task IDs a restore leaves out if it cannot tell which were used after the backup.
const skippedIDs = 1_000_000

// CarryOver merges the current tokens and ID counters into the staged backup, so that a restore neither revives revoked
// tokens nor reuses task or booking IDs. It also keeps the tenants' accounts. currentExport is an export of the journal
// being replaced, or nil if that cannot be read. The warning is for the admin, and may be empty.
func (s *Staged) CarryOver(ctx context.Context, c engine.Config, currentExport []byte) (warning string, err error) {
	currentID, err := os.ReadFile(filepath.Join(s.dataDir, datadir.InstallationFile))
	backupID, _ := os.ReadFile(filepath.Join(s.Dir, datadir.InstallationFile)) // A missing file counts as a different installation.
	var changes tokenlog.Changes
	// A data directory without a readable ID, such as a new one, is assumed to belong to the backup's installation.
	if sameInstallation := err != nil || bytes.Equal(currentID, backupID); sameInstallation {
		s.keepCurrent(datadir.AdminToken, datadir.AdminToken+".old")
		s.keepCurrent(datadir.MetricsToken)
		s.keepCurrent(auditDir)
		changes = tokenlog.Read(filepath.Join(s.dataDir, datadir.TokenLog))
	} else { // The backup is of another installation, so the current tokens and IDs are unrelated.
		currentExport = nil
	}
	backupState, seq, err := snapshotOf(ctx, c, s.export)
	if err != nil || seq == 0 { // A sequence number of 0 means that the journal is empty.
		return "", err
	}
	var restored, latest preservedState
	if err := json.Unmarshal(backupState, &restored); err != nil {
		return "", err
	}
	currentState, currentSeq, currentErr := snapshotOf(ctx, c, currentExport)
	if currentErr != nil || currentSeq == 0 || json.Unmarshal(currentState, &latest) != nil {
		// The current journal is missing, empty or unreadable, so skip far ahead of the IDs in the backup.
		latest = preservedState{restored.LastTask + skippedIDs, restored.LastBooking + skippedIDs, restored.Tokens}
		warning = fmt.Sprintf("no newer journal of this installation can be read, so task IDs continue at %d", latest.LastTask+1)
		if !changes.Covers(s.Time) {
			warning += ", and tokens that were revoked after the backup are valid again: check gpupool tokens"
		}
	} else if err := s.keepAccounts(currentState); err != nil {
		return "", err
	}
	latest.Tokens = changes.Apply(latest.Tokens) // A readable journal may have gone back too, as Redis does to a snapshot.
	merged := restored.merge(latest)
	if reflect.DeepEqual(restored, merged) { // Nothing changed: keep the staged journal as it is.
		return warning, nil
	}
	if backupState, err = merged.applyTo(backupState); err != nil {
		return "", err
	}
	return warning, fsutil.Replace(filepath.Join(s.Dir, JournalName), 0o600, func(w io.Writer) error {
		_, err := portable.Export(ctx, &exportJournal{state: backupState, seq: seq}, w, nil)
		return err
	})
}

// keepAccounts adds to the staged backup the accounts that its tenants have got since, because those own their files. Only
// the current state tells such a tenant from a later one with its name.
func (s *Staged) keepAccounts(currentState []byte) error {
	var current struct {
		Tenants []work.Tenant `json:"tenants"`
	}
	if err := json.Unmarshal(currentState, &current); err != nil {
		return err
	}
	isSame := map[string]bool{}
	for _, t := range current.Tenants {
		backedUp, exists := s.state.Tenant(t.Name)
		isSame[t.Name] = exists && backedUp.Created == t.Created
	}
	records, _ := (&accounts.Store{File: filepath.Join(s.dataDir, datadir.Accounts)}).Records() // The restore may be its repair.
	records = slices.DeleteFunc(records, func(r accounts.Record) bool { return r.Retired || !isSame[r.Tenant] })
	return (&accounts.Store{File: filepath.Join(s.Dir, datadir.Accounts)}).AddMissing(records)
}

// keepCurrent exempts entries of the data directory from the restore, if the first of them exists.
func (s *Staged) keepCurrent(names ...string) {
	if _, err := os.Stat(filepath.Join(s.dataDir, names[0])); err == nil {
		s.replaced = slices.DeleteFunc(s.replaced, func(name string) bool { return slices.Contains(names, name) })
	}
}

// preservedState is the part of an engine snapshot that a restore must not roll back. The JSON keys are persisted; do
// not rename them.
type preservedState struct {
	LastTask    uint64       `json:"last_id"`
	LastBooking uint64       `json:"last_booking"`
	Tokens      []work.Token `json:"tokens"`
}

// merge combines the backup's state s with the latest one. It takes the higher of each ID counter. It keeps only the
// tokens that are in both states, with their latest secrets.
func (s preservedState) merge(latest preservedState) preservedState {
	backedUp := map[string]bool{}
	for _, t := range s.Tokens {
		backedUp[t.ID] = true
	}
	tokens := slices.DeleteFunc(latest.Tokens, func(t work.Token) bool { return !backedUp[t.ID] })
	return preservedState{max(s.LastTask, latest.LastTask), max(s.LastBooking, latest.LastBooking), tokens}
}

// applyTo returns a copy of a JSON snapshot in which s's fields replace the original ones.
func (s preservedState) applyTo(snapshot []byte) ([]byte, error) {
	var keys map[string]json.RawMessage
	values, err := json.Marshal(s)
	// Both are decoded into one map, so s's keys overwrite those of the snapshot.
	if err := errors.Join(err, json.Unmarshal(snapshot, &keys), json.Unmarshal(values, &keys)); err != nil {
		return nil, err
	}
	return json.Marshal(keys)
}

// snapshotOf returns the state of an export as one snapshot, and the number of its last record.
func snapshotOf(ctx context.Context, c engine.Config, export []byte) ([]byte, uint64, error) {
	j := &exportJournal{bytes: export}
	w, err := loop.Recover(ctx, c, j, 0 /* snapshotEvery */)
	if err == nil {
		err = w.Snapshot(ctx)
	}
	return j.state, j.seq, err
}
