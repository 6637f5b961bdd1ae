// Package storage opens the journal that a server is configured with, and locates its files. It is shared by
// the server and by the commands that back up, restore and check it.
package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/journal"
	"github.com/gpupool/gpupool/internal/journal/bolt"
	"github.com/gpupool/gpupool/internal/journal/redis"
	"github.com/gpupool/gpupool/internal/server/backup"
	"github.com/gpupool/gpupool/internal/server/config"
	"github.com/gpupool/gpupool/internal/server/datadir"
	"github.com/gpupool/gpupool/internal/site/runner/process"
)

// Files in the data directory.
const (
	JournalFile   = "journal.db"
	WatermarkFile = "journal-seen.json" // the last known position of a shared journal
)

// preallocBytes is the disk space preallocated for the journal: enough for two snapshots and the records between them.
const preallocBytes = 32 << 20

// OpenJournal opens the configured journal for a server: Redis, or a file in the data directory.
func OpenJournal(ctx context.Context, cfg config.Config, log *slog.Logger) (journal.Journal, error) {
	dataDir, c := cfg.Server.Data, cfg.Journal
	file := filepath.Join(dataDir, JournalFile)
	watermark := filepath.Join(dataDir, WatermarkFile)
	if err := backup.CheckFinished(dataDir); err != nil {
		return nil, err
	}
	if !c.Shared() {
		if Exists(watermark) && !Exists(file) {
			return nil, fmt.Errorf("this data directory belongs to a shared journal (%s exists): "+
				"give its address with --journal, or move the journal here with gpupool journal import and remove that file", watermark)
		}
		if info, err := os.Stat(file); (!Exists(file) || err == nil && info.Size() == 0) && datadir.HasServed(dataDir) {
			return nil, fmt.Errorf("the journal %s is missing or empty, although a server has run here: put it back, or restore a backup "+
				"with gpupool restore. To start afresh, without the tasks, models and keys, move %s away", file, dataDir)
		}
		return bolt.Open(file, bolt.Options{Preallocate: preallocBytes})
	}
	if Exists(file) && !cfg.Kubernetes.Serve { // In a pod, nobody could run these commands.
		return nil, fmt.Errorf("this data directory has its own journal, %s, which a shared journal would ignore: "+
			"migrate it with gpupool journal export and import (docs/operations.md), then move the file away", file)
	}
	site, err := SiteID(cfg)
	if err != nil {
		return nil, err
	}
	ro := RedisOptions(c)
	ro.Site = site
	ro.WatermarkFile = watermark
	ro.AwaitLastLeader = true
	ro.Log = log
	ro.AllowUnreachable = true
	ro.RefuseOpen = true
	j, err := redis.Open(ctx, ro)
	if err != nil {
		return nil, err
	}
	if err := j.RequireDurable(ctx); redis.IsUnfit(err) { // If Redis is down, the first election checks it.
		return nil, errors.Join(err, j.Close())
	}
	if Exists(file) {
		if err := migrate(ctx, cfg, j, log); err != nil {
			return nil, errors.Join(fmt.Errorf("cannot move %s to the shared journal, and left it as it is: %w", file, err), j.Close())
		}
	}
	risks, err := j.Risks(ctx)
	if err != nil {
		log.Warn("cannot check whether Redis can lose acknowledged work", "err", err)
	}
	for _, r := range risks {
		log.Warn("Redis can lose acknowledged work: " + r)
	}
	return j, nil
}

// CheckRedis fails if the configured Redis answers strangers or can forget the journal. If that cannot be found out now,
// it only warns: the server checks again before it writes, and an outage must not block an upgrade.
func CheckRedis(ctx context.Context, c config.Journal, warnings io.Writer) error {
	if !c.Shared() {
		return nil
	}
	err := redis.Check(ctx, RedisOptions(c))
	if err == nil || redis.IsUnfit(err) {
		return err
	}
	fmt.Fprintf(warnings, "gpupool: warning: the server will check that Redis requires a password and keeps its data, because this command could not: %s\n", err)
	return nil
}

// RedisOptions converts the configuration of a shared journal.
func RedisOptions(c config.Journal) redis.Options {
	return redis.Options{
		URL:                  c.URL,
		PasswordFile:         c.PasswordFile,
		SentinelPasswordFile: c.SentinelPasswordFile,
		MinReplicas:          c.MinReplicas,
		Fsync:                c.WaitFor == "disk",
		RefuseForgetful:      !c.AcceptLoss,
		Lease:                time.Duration(c.Lease),
	}
}

// Exists reports whether a path exists. If that cannot be determined, it assumes so.
func Exists(path string) bool {
	_, err := os.Stat(path)
	return !errors.Is(err, fs.ErrNotExist)
}

const kubernetesSite = "kubernetes:"

// SiteID identifies where this server's tasks run: its machine and data directory. Only servers of the same site
// can access each other's tasks.
//
// On Kubernetes the ID omits the machine, so that all replicas are one site. That requires an installation ID that is
// supplied as a credential. It does not apply with kubernetes.shared_home, because tasks then keep their environments
// in one server's data directory.
func SiteID(c config.Config) (string, error) {
	id, err := datadir.Installation(c.Server.Data)
	if err != nil {
		return "", err
	}
	if c.Kubernetes.Serve && !c.Kubernetes.SharedHome && datadir.Credential(datadir.InstallationFile) != "" {
		return kubernetesSite + id, nil
	}
	machine, _ := os.ReadFile("/etc/machine-id") // The host name is the fallback.
	name, err := os.Hostname()
	if err != nil {
		return "", fmt.Errorf("cannot determine the host name: %w", err)
	}
	return cmp.Or(strings.TrimSpace(string(machine)), name) + ":" + id, nil
}

// WorkDirs returns the part of process.work_dir that belongs to the server of a data directory.
func WorkDirs(root, dataDir string) string {
	return filepath.Join(root, process.Instance(filepath.Join(dataDir, "run")))
}
