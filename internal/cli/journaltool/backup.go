package journaltool

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"syscall"

	"github.com/gpupool/gpupool/internal/cli/admin"
	"github.com/gpupool/gpupool/internal/journal"
	"github.com/gpupool/gpupool/internal/journal/bolt"
	"github.com/gpupool/gpupool/internal/journal/portable"
	"github.com/gpupool/gpupool/internal/journal/redis"
	"github.com/gpupool/gpupool/internal/server"
	"github.com/gpupool/gpupool/internal/server/access"
	"github.com/gpupool/gpupool/internal/server/audit"
	"github.com/gpupool/gpupool/internal/server/backup"
	"github.com/gpupool/gpupool/internal/server/datadir"
	"github.com/gpupool/gpupool/internal/server/storage"
	"github.com/gpupool/gpupool/internal/site/shim"
)

// writeBackup implements gpupool backup.
// It reads a shared journal from Redis. A journal file is locked while a server runs, so it asks that server for an
// export, and opens the file itself only if there is no server.
func writeBackup(ctx context.Context, o admin.JournalOptions, r admin.JournalReport) (admin.JournalReport, error) {
	source := backup.Source{DataDir: o.Data, Engine: server.EngineConfig(o.Config), Secrets: access.Secrets(o.Config), NoLogs: o.NoLogs}
	var shared journal.Journal
	if o.Config.Journal.Shared() {
		j, err := redis.Open(ctx, storage.RedisOptions(o.Config.Journal))
		if err != nil {
			return r, err
		}
		defer j.Close()
		if source.Secrets, err = access.SharedSecrets(o.Config, j); err != nil {
			return r, err
		}
		shared = j
	} else if !storage.Exists(o.Address) {
		return r, fmt.Errorf("there is no journal in %s: give the server's --data, or its --config if it uses Redis", o.Data)
	}

	source.Journal = func(ctx context.Context) ([]byte, error) {
		// The request also makes a running server flush its buffered data. With a shared journal that is its only
		// purpose, and the response is not used.
		export, err := backup.RequestExport(ctx, o.Data)
		switch {
		case shared != nil:
			return exportOf(ctx, shared)
		case !errors.Is(err, backup.ErrNoServer):
			return export, err
		}
		return exportCurrent(ctx, o)
	}

	write := func(w io.Writer) error {
		m, err := backup.Write(ctx, w, source)
		r.LastSeq, r.Tasks = m.LastSeq, m.Tasks
		return err
	}
	var err error
	if o.File == "-" {
		err = write(os.Stdout)
	} else {
		err = writePrivateFile(o.File, write)
	}
	return r, err
}

func exportOf(ctx context.Context, j journal.Journal) ([]byte, error) {
	return retryRead(ctx, func() ([]byte, error) {
		var b bytes.Buffer
		_, err := portable.Export(ctx, j, &b, nil)
		return b.Bytes(), err
	})
}

// restoreBackup implements gpupool restore. Nothing changes until the archive has been checked.
// The steps are:
//
//  1. Keep servers from opening the journal file.
//  2. Unpack the archive into a staging directory, and verify it.
//  3. Carry the current tokens, accounts and ID counters over, so that no revoked token returns and no ID is reused.
//  4. Prepare the new journal: a staged file, or a function that replaces the records in Redis.
//  5. End the tasks that still run.
//  6. Move the staged files into the data directory. The replaced ones are kept in r.OldDataDir.
//  7. Before a server may start again: keep the records of pods that still have to be removed, keep the working
//     directories of attempts in the backup, set aside newer ones, and replace the records in Redis, if it is used.
//  8. Record the restore in the audit log.
func restoreBackup(ctx context.Context, o admin.JournalOptions, r admin.JournalReport) (admin.JournalReport, error) {
	// Export the current journal first, because the lock that excludeServers takes would block this read too. The error
	// is ignored: the journal may be missing or damaged, which CarryOver detects.
	current, _ := exportCurrent(ctx, o)
	release, err := excludeServers(o)
	if err != nil {
		return r, err
	}
	defer release()

	if !storage.Exists(o.Data) {
		defer os.Remove(o.Data) //nolint:errcheck // It is removed only if it is still empty.
	}
	if err := datadir.Make(o.Data); err != nil {
		return r, err
	}
	staged, err := backup.Stage(ctx, o.File, o.Data, server.EngineConfig(o.Config))
	if err != nil {
		return r, err
	}
	defer staged.Discard()
	r.LastSeq, r.Tasks = staged.LastSeq, staged.Tasks

	r.Warning, err = staged.CarryOver(ctx, server.EngineConfig(o.Config), current)
	if err := cmp.Or(err, staged.CheckMovable()); err != nil {
		return r, err
	}
	export, err := portable.Open(filepath.Join(staged.Dir, backup.JournalName))
	if err != nil {
		return r, err
	}
	defer export.Close()

	replaceJournal := func(string) error { return nil } // A journal file is replaced together with the other files.
	if o.Config.Journal.Shared() {
		j, err := redis.Open(ctx, storage.RedisOptions(o.Config.Journal))
		if err != nil {
			return r, err
		}
		defer j.Close()
		replaceJournal, err = prepareShared(ctx, o, j, export)
		if err != nil {
			return r, err
		}
	} else if err := importFile(ctx, export, filepath.Join(staged.Dir, storage.JournalFile)); err != nil {
		return r, err
	}

	runDir := filepath.Join(o.Data, "run")
	if r.EndedTasks, err = shim.Shutdown(ctx, runDir); err != nil {
		return r, err
	}

	// finish is step 7. Install calls it after moving the replaced files to oldDataDir.
	finish := func(oldDataDir string) error {
		if os.MkdirAll(runDir, 0o700) == nil { // The runner still has to remove the pods of the gangs that were ended.
			_ = os.Rename(filepath.Join(oldDataDir, "run", "pods"), filepath.Join(runDir, "pods"))
		}
		workDir := storage.WorkDirs(o.Config.WorkDir(), o.Data)
		return errors.Join(staged.KeepWorkDirs(oldDataDir), staged.SetAside(workDir, workDir+"."+filepath.Base(oldDataDir)), replaceJournal(oldDataDir))
	}
	r.OldDataDir, err = staged.Install([]string{storage.JournalFile, storage.WatermarkFile}, finish)
	if err == nil && o.Config.Audit.Enabled {
		err = staged.Audit(o.File, audit.Options{MaxMiB: int(o.Config.Audit.Size), Files: o.Config.Audit.Files})
	}
	return r, err
}

// exportCurrent exports the configured journal.
func exportCurrent(ctx context.Context, o admin.JournalOptions) ([]byte, error) {
	var j journal.Journal
	var err error
	if o.Config.Journal.Shared() {
		j, err = redis.Open(ctx, storage.RedisOptions(o.Config.Journal))
	} else {
		j, err = bolt.Open(filepath.Join(o.Data, storage.JournalFile), bolt.Options{ReadOnly: true})
	}
	if err != nil {
		return nil, err
	}
	defer j.Close()
	return exportOf(ctx, j)
}

// excludeServers fails if a server is using the data directory. Otherwise it locks the journal file, so that no server
// can open it until release is called.
func excludeServers(o admin.JournalOptions) (release func(), err error) {
	errRunning := fmt.Errorf("a server is running on %s, and nothing was restored: stop it first (sudo systemctl stop gpupool)", o.Data)
	if s, _ := datadir.Find(o.Data); s.Running {
		return nil, errRunning
	}
	f, err := os.Open(filepath.Join(o.Data, storage.JournalFile))
	if err != nil {
		return func() {}, nil //nolint:nilerr // There is no journal to lock.
	}
	if syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB) != nil {
		return nil, errors.Join(errRunning, f.Close())
	}
	return func() { _ = f.Close() }, nil
}

func importFile(ctx context.Context, export *portable.File, path string) error {
	j, err := bolt.Open(path, bolt.Options{})
	if err != nil {
		return err
	}
	_, err = portable.Import(ctx, export, j, nil)
	return errors.Join(err, j.Close())
}

// prepareShared becomes the leader of a shared journal. It returns a function that saves the old records in a
// directory and then replaces them.
func prepareShared(ctx context.Context, o admin.JournalOptions, j *redis.Journal, export *portable.File) (func(oldDataDir string) error, error) {
	secretStore, err := access.SharedSecrets(o.Config, j)
	if err != nil {
		return nil, err
	}
	if err := acquireLeadership(ctx, j); err != nil {
		return nil, err
	}
	old, err := exportOf(ctx, j)
	if err != nil {
		return nil, fmt.Errorf("nothing was restored, because the journal to replace cannot be kept: "+
			"save the Redis data, delete its keys gpupool:{*}:*, and try again (%w)", err)
	}
	return func(oldDataDir string) error {
		// Redis also holds the secrets. Download the old ones into oldDataDir, and upload the restored ones at the end.
		secretStore.Dir = filepath.Join(oldDataDir, filepath.Base(secretStore.Dir))
		err := errors.Join(datadir.Write(filepath.Join(oldDataDir, backup.JournalName), old), secretStore.Pull(ctx))
		if err == nil {
			err = j.Clear(ctx)
		}
		if err == nil {
			_, err = portable.Import(ctx, export, j, nil)
		}
		if err != nil {
			return err
		}
		secretStore.Dir = access.Secrets(o.Config).Dir
		return secretStore.Push(ctx)
	}, nil
}
