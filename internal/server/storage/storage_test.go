package storage

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/server/config"
	"github.com/gpupool/gpupool/internal/server/datadir"
)

func TestOpenJournal(t *testing.T) {
	for _, tc := range []struct{ file, url, want string }{
		{"unrelated", "", "<nil>"},
		{"restore-unfinished", "", "run gpupool restore again"},
		{WatermarkFile, "", "belongs to a shared journal"},
		{JournalFile, "redis://[", "has its own journal"}, // The URL is malformed, so nothing can be contacted.
	} {
		c := config.Default()
		c.Server.Data = t.TempDir()
		c.Journal.URL = tc.url
		if err := os.WriteFile(filepath.Join(c.Server.Data, tc.file), nil, 0o600); err != nil {
			t.Fatal(err)
		}
		j, err := OpenJournal(t.Context(), c, slog.New(slog.DiscardHandler))
		if err == nil {
			err = j.Close()
		}
		if !strings.Contains(fmt.Sprint(err), tc.want) {
			t.Errorf("with %s, got %v, want %q", tc.file, err, tc.want)
		}
	}
}

func TestSiteID(t *testing.T) {
	c := config.Default()
	c.Server.Data = t.TempDir()
	t.Setenv("CREDENTIALS_DIRECTORY", c.Server.Data)
	if err := os.WriteFile(filepath.Join(c.Server.Data, datadir.InstallationFile), []byte("abc"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, k := range []config.Kubernetes{{}, {Serve: true}, {Serve: true, SharedHome: true}} {
		c.Kubernetes = k
		id, err := SiteID(c)
		if err != nil || !strings.HasSuffix(id, ":abc") || (id == "kubernetes:abc") != (k.Serve && !k.SharedHome) {
			t.Errorf("with %+v, got %q, %v", k, id, err)
		}
	}
}
