package tokenlog

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/loop"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func commit(l *Log, facts ...engine.Fact) {
	for _, f := range facts {
		l.Commit(loop.Commit{Events: []loop.Event{{Fact: f}}})
	}
}

func TestChangesOutliveRestartsAndACutLine(t *testing.T) {
	path, log := filepath.Join(t.TempDir(), "changes"), slog.New(slog.DiscardHandler)
	commit(Open(path, log), engine.TokenRemoved{ID: "revoked"}, engine.TokenRemoved{ID: "imported"},
		engine.TokenSet{Token: work.Token{ID: "behind", Hash: "1", Rotated: 1}}, engine.TokenRemoved{ID: "cut"})
	backedUp := time.Now()
	info, _ := os.Stat(path)
	unittest.Equal(t, "cutting the last line", os.Truncate(path, info.Size()-3), nil)
	commit(Open(path, log), engine.TokenSet{Token: work.Token{ID: "rotated", Hash: "1", Rotated: 1}},
		engine.TokenSet{Token: work.Token{ID: "imported", Hash: "0"}})

	changes, got := Read(path), ""
	for _, token := range changes.Apply([]work.Token{
		{ID: "same", Hash: "0"}, {ID: "revoked", Hash: "0"}, {ID: "rotated", Hash: "0"}, {ID: "imported", Hash: "0"}, {ID: "behind", Hash: "2", Rotated: 2},
	}) {
		got += fmt.Sprintf("%s=%s ", token.ID, token.Hash)
	}
	unittest.Equal(t, "the tokens", got, "same=0 rotated=1 imported=0 behind=2 ")
	unittest.Equal(t, "it covers a later backup", changes.Covers(backedUp), true)
	unittest.Equal(t, "it covers an earlier one", changes.Covers(backedUp.Add(-time.Hour)), false)
	unittest.Equal(t, "a missing file covers it", Read(path+".missing").Covers(backedUp), false)
}

func TestAFailedWriteIsRepeated(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "later")
	l := Open(filepath.Join(dir, "changes"), slog.New(slog.DiscardHandler))
	commit(l, engine.TokenRemoved{ID: "revoked"})
	unittest.Equal(t, "the repair", os.Mkdir(dir, 0o700), nil)
	l.Published(nil)
	unittest.Equal(t, "tokens left", len(Read(l.path).Apply([]work.Token{{ID: "revoked"}})), 0)
}
