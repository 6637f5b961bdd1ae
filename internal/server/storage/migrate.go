package storage

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"time"

	"github.com/gpupool/gpupool/internal/fsutil"
	"github.com/gpupool/gpupool/internal/journal"
	"github.com/gpupool/gpupool/internal/journal/bolt"
	"github.com/gpupool/gpupool/internal/journal/portable"
	"github.com/gpupool/gpupool/internal/journal/redis"
	"github.com/gpupool/gpupool/internal/server/access"
	"github.com/gpupool/gpupool/internal/server/config"
	"github.com/gpupool/gpupool/internal/server/datadir"
)

// campaignTimeout bounds the wait for Redis, and for a lease that an interrupted migration has left.
const campaignTimeout = 2 * time.Minute

// migrate moves the data directory's journal and secrets into an empty shared journal. The file is renamed last, so an
// interrupted migration loses nothing.
func migrate(ctx context.Context, cfg config.Config, to *redis.Journal, log *slog.Logger) error {
	file := cfg.DataPath(JournalFile)
	from, err := bolt.Open(file, bolt.Options{}) // Its lock keeps other servers out.
	if err != nil {
		return err
	}
	defer from.Close()
	var own, shared bytes.Buffer
	last, err := portable.Export(ctx, from, &own, nil)
	if err != nil {
		return err
	}
	sharedLast, err := portable.Export(ctx, to, &shared, nil)
	switch {
	case err != nil:
		return err
	case last == 0 || bytes.Equal(own.Bytes(), shared.Bytes()): // There is nothing to import, or only the rename was missing.
	case sharedLast > 0:
		return fmt.Errorf("that has %d records of its own. Set journal.url to an empty database, or remove it to keep using the file. "+
			"If the shared journal is the right one, move the file away", sharedLast)
	default:
		if err := importExport(ctx, cfg, own.Bytes(), to); err != nil {
			return err
		}
	}
	if err := os.Rename(file, file+".moved"); err != nil {
		return err
	}
	log.Info("moved the journal to Redis", "records", last, "old", file+".moved")
	return fsutil.SyncDir(cfg.Server.Data)
}

func importExport(ctx context.Context, cfg config.Config, export []byte, to *redis.Journal) error {
	secrets, err := access.SharedSecrets(cfg, to)
	if err != nil {
		return err
	}
	path := cfg.DataPath(JournalFile + ".export")
	if err := datadir.Write(path, export); err != nil {
		return err
	}
	defer os.Remove(path) //nolint:errcheck // A leftover is harmless.
	from, err := portable.Open(path)
	if err != nil {
		return err
	}
	defer from.Close()
	campaignCtx, cancel := context.WithTimeout(ctx, campaignTimeout)
	defer cancel()
	if _, err := to.Campaign(campaignCtx, journal.Tool); err != nil {
		return err
	}
	// The secrets go first, because another replica may be the next leader.
	if err = secrets.Push(ctx); err == nil {
		_, err = portable.Import(ctx, from, to, nil)
	}
	return errors.Join(err, to.Resign(ctx))
}

// CheckMove fails if the servers of configuration old, restarted with next, would not find their journal.
func CheckMove(ctx context.Context, old, next config.Config) error {
	moves := old.Journal.URL != next.Journal.URL
	if !next.Journal.Shared() {
		if moves {
			return errors.New("journal.url is missing, but the state is in Redis: keep it, also for one replica")
		}
		return nil
	}
	o := RedisOptions(next.Journal)
	if id := datadir.Credential(datadir.InstallationFile); id != "" {
		o.Site = kubernetesSite + id
	}
	j, err := redis.Open(ctx, o)
	if err != nil && old.Journal == next.Journal {
		return nil // An outage of Redis must not block an upgrade that leaves it alone.
	} else if err != nil {
		return err
	}
	defer j.Close()
	switch s, err := j.Status(ctx); {
	case err != nil:
		return err
	case !old.Journal.Shared() && s.Last > 0:
		return fmt.Errorf("journal.url: expected an empty database for the server's journal, but it has %d records: "+
			"give another database. If you have imported the journal yourself, upgrade with --no-hooks", s.Last)
	case old.Journal.Shared() && moves && s.Last == 0:
		return errors.New("journal.url: the new database is empty, and the state is in the old one: " +
			"stop the servers, and move it with gpupool journal export and import")
	case s.SiteMismatch:
		return errors.New("the shared journal belongs to another installation, so no replica would lead: " +
			"keep the file installation as it is, or stop the servers and run gpupool journal adopt")
	}
	return nil
}
