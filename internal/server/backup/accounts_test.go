package backup

import (
	"encoding/json"
	"path/filepath"
	"slices"
	"testing"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/datadir"
	"github.com/gpupool/gpupool/internal/site/accounts"
)

func TestRestoreKeepsLaterAccounts(t *testing.T) {
	ann := accounts.Record{Tenant: "ann", Name: "gpupool-ann-60601", UID: 60601}
	retired := accounts.Record{Tenant: "cy", Name: "gpupool-cy-60602", UID: 60602, Retired: true}
	cy := accounts.Record{Tenant: "cy", Name: "gpupool-cy-60603", UID: 60603}
	bob := accounts.Record{Tenant: "bob", Name: "gpupool-bob-60604", UID: 60604} // of a later tenant with that name
	dee := accounts.Record{Tenant: "dee", Name: "gpupool-dee-60605", UID: 60605} // of a tenant that the backup lacks
	for _, tc := range []struct {
		name           string
		installation   string // of the target; the backup's is "old"
		noJournal      bool
		damaged        bool // the current file
		backedUp, want []accounts.Record
	}{
		{name: "a backup without accounts", installation: "old", want: []accounts.Record{ann, cy}},
		{name: "a backup with some", installation: "old", backedUp: []accounts.Record{retired, ann}, want: []accounts.Record{retired, ann, cy}},
		{name: "a damaged file", installation: "old", damaged: true, backedUp: []accounts.Record{ann}, want: []accounts.Record{ann}},
		{name: "lost journal", installation: "old", noJournal: true},
		{name: "other installation", installation: "other"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			writeRecords := func(dir string, records []accounts.Record) {
				b, err := json.Marshal(records)
				must(t, err)
				writeFile(t, dir, datadir.Accounts, string(b))
			}
			in, target := newInstallation(t), t.TempDir()
			in.apply(engine.SetTenant{Tenant: work.Tenant{Name: "bob"}})
			in.apply(engine.SetTenant{Tenant: work.Tenant{Name: "cy"}})
			writeFile(t, in.data, datadir.InstallationFile, "old")
			if tc.backedUp != nil {
				writeRecords(in.data, tc.backedUp)
			}
			staged := stage(t, in.source(), target)

			for _, ev := range []engine.Event{
				engine.RemoveTenant{Name: "bob"}, engine.SetTenant{Tenant: work.Tenant{Name: "bob"}}, engine.SetTenant{Tenant: work.Tenant{Name: "dee"}},
			} {
				batch, err := in.writer.Apply(t.Context(), 2 /* now */, ev)
				must(t, err)
				must(t, batch.Replies[0].Err)
			}
			current, err := in.export(t.Context())
			must(t, err)
			if tc.noJournal {
				current = nil
			}
			writeFile(t, target, datadir.InstallationFile, tc.installation)
			writeRecords(target, []accounts.Record{retired, ann, cy, bob, dee})
			if tc.damaged {
				writeFile(t, target, datadir.Accounts, "[{")
			}

			_, err = staged.CarryOver(t.Context(), in.config, current)
			must(t, err)
			_, err = staged.Install(nil, func(string) error { return nil })
			must(t, err)
			got, err := (&accounts.Store{File: filepath.Join(target, datadir.Accounts)}).Records()
			if err != nil || !slices.Equal(got, tc.want) {
				t.Errorf("got %+v, %v; want %+v", got, err, tc.want)
			}
		})
	}
}
