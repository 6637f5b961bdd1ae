package storage

import (
	"fmt"
	"log/slog"
	"os"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/journal"
	"github.com/gpupool/gpupool/internal/journal/redis/redistest"
	"github.com/gpupool/gpupool/internal/server/access"
	"github.com/gpupool/gpupool/internal/server/config"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// fileWith returns the configuration of a server on Kubernetes whose journal file has one record.
func fileWith(t *testing.T, record string) config.Config {
	c := config.Default()
	c.Server.Data, c.Kubernetes.Serve = t.TempDir(), true
	j, err := OpenJournal(t.Context(), c, slog.New(slog.DiscardHandler))
	must(t, err)
	_, err = j.Append(t.Context(), [][]byte{[]byte(record)})
	must(t, err)
	must(t, j.Close())
	return c
}

func TestMigrate(t *testing.T) {
	url, log := redistest.Start(t).URL(), slog.New(slog.DiscardHandler)
	old := fileWith(t, "first")
	must(t, access.Secrets(old).Set("team", "TOKEN", "x"))
	c := old
	c.Journal.URL = url
	must(t, CheckMove(t.Context(), old, c))
	file := c.DataPath(JournalFile)
	for _, crashedBeforeRename := range []bool{false, true} {
		if crashedBeforeRename {
			must(t, os.Rename(file+".moved", file))
		}
		j, err := OpenJournal(t.Context(), c, log)
		must(t, err)
		status, err := j.(journal.Shared).Status(t.Context())
		must(t, err)
		secrets, err := j.(journal.Files).ListFiles(t.Context())
		must(t, err)
		must(t, j.Close())
		if status.Last != 1 || status.Leader != "" || len(secrets) != 1 || Exists(file) {
			t.Errorf("got %+v and the files %v; the old journal is in place: %t", status, secrets, Exists(file))
		}
	}

	other := fileWith(t, "second")
	other.Journal.URL = url
	_, openErr := OpenJournal(t.Context(), other, log)
	empty := c
	empty.Journal.URL += "/1"
	for want, err := range map[string]error{
		"records of its own":         openErr,
		"expected an empty database": CheckMove(t.Context(), old, c),
		"the state is in Redis":      CheckMove(t.Context(), c, old),
		"the new database is empty":  CheckMove(t.Context(), c, empty),
	} {
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	if !Exists(other.DataPath(JournalFile)) {
		t.Error("a journal that was not imported was moved away")
	}
}
