package doctor

import (
	"errors"
	"io/fs"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/dustin/go-humanize"
)

const (
	failBelowFreeBytes = 64 << 20 // the journal could fill this within hours
	warnBelowFreeBytes = 1 << 30
	slowFsync          = 20 * time.Millisecond // allows 50 commits a second
)

// checkDataDir checks that the data directory is writable and private, and has free space.
func (hc *hostChecker) checkDataDir() Result {
	dir := hc.opts.Data
	if dir == "" {
		return fail(BlocksStart, "there is no data directory: $HOME is not set").withFix("export GPUPOOL_DATA=/var/lib/gpupool")
	}
	d, err := hc.diskInfo, hc.diskErr
	switch {
	case d.Denied:
		return fail(BlocksStart, "the data directory %s is not writable", dir).withFix("sudo install -d -m 700 -o \"$(id -u)\" -g \"$(id -g)\" " + dir)
	case err != nil:
		return fail(BlocksStart, "the data directory %s cannot be used: %s", dir, err).withFix("ls -ld " + dir)
	case d.Free > 0 && d.Free < failBelowFreeBytes: // Free is 0 if it could not be measured.
		return fail(BlocksStart, "the disk of the data directory %s is full: %s free", dir, humanize.IBytes(d.Free)).withFix("df -h " + dir)
	case d.Free > 0 && d.Free < warnBelowFreeBytes:
		return warn("the disk of the data directory %s has %s free: the journal and logs may fill it",
			dir, humanize.IBytes(d.Free)).withFix("df -h " + dir)
	case d.AccessibleToOthers:
		return warn("other users have access to the data directory %s, so only the modes of its files protect the tokens and logs",
			dir).withFix("chmod 700 " + dir)
	case !d.Exists:
		return ok("the data directory %s does not exist yet and can be created: %s free", dir, humanize.IBytes(d.Free))
	}
	return ok("the data directory %s is writable: %s free", dir, humanize.IBytes(d.Free))
}

// checkDisk checks that the journal's file system is durable and that fsync is fast.
func (hc *hostChecker) checkDisk() Result {
	d := hc.diskInfo
	switch {
	case hc.opts.Data == "" || hc.diskErr != nil || d.Denied:
		return skip("the data directory is not writable")
	case slices.Contains([]string{"nfs", "smb", "fuse", "lustre", "ceph"}, d.Kind):
		return warn("the data directory is on %s: the journal needs reliable locks and fsync", d.Kind).withFix("gpupool serve --data /var/lib/gpupool")
	case d.Kind == "tmpfs":
		return warn("the data directory is on tmpfs: all state is lost at a reboot").withFix("gpupool serve --data /var/lib/gpupool")
	case d.FsyncLatency == 0:
		return skip("the data directory does not exist yet, so fsync latency was not measured")
	case d.FsyncLatency > slowFsync:
		return warn("fsync takes %s, and every write to the API waits for one",
			d.FsyncLatency.Round(100*time.Microsecond)).withFix("gpupool serve --data DIR    # on a local disk, preferably an SSD")
	}
	return ok("fsync takes less than %s", slowFsync)
}

// checkServer checks that the server that last used the data directory responds.
func (hc *hostChecker) checkServer() Result {
	switch err := hc.serverErr; {
	case err == nil:
		return ok("the server at %s responds", hc.serverURL)
	case errors.Is(err, errNoServer):
		return skip("%s", err)
	case errors.Is(err, syscall.ECONNREFUSED):
		return skip("no server is running on the data directory")
	default:
		return fail(Degraded, "the server at %s does not respond: %s",
			hc.serverURL, brief(err)).withFix("systemctl status gpupool", "journalctl -u gpupool -n 50")
	}
}

// checkPort checks that the server can bind its listen address.
func (hc *hostChecker) checkPort() Result {
	if hc.opts.Listen == "" {
		return skip("no listen address is configured")
	}
	err := hc.opts.System.Listen(hc.ctx, hc.opts.Listen)
	switch {
	case err == nil:
		return ok("%s is free for the API", hc.opts.Listen)
	case errors.Is(err, syscall.EADDRINUSE) && hc.serverErr == nil:
		return ok("%s is in use, and a gpupool server is running", hc.opts.Listen)
	case errors.Is(err, syscall.EADDRINUSE):
		_, port, _ := net.SplitHostPort(hc.opts.Listen)
		return fail(BlocksStart, "%s is in use by another program",
			hc.opts.Listen).withFix("ss -ltnp 'sport = :"+port+"'", "gpupool serve --listen 127.0.0.1:0    # takes a free port")
	}
	return fail(BlocksStart, "cannot listen on %s: %s", hc.opts.Listen, brief(err)).withFix("gpupool serve --listen 127.0.0.1:8470")
}

// checkJournal checks the integrity of the journal file.
func (hc *hostChecker) checkJournal() Result {
	file := filepath.Join(hc.opts.Data, "journal.db")
	if hc.serverErr == nil {
		return ok("the journal is in use by the running server")
	}
	if hc.opts.Journal == nil || hc.opts.Data == "" || errors.Is(hc.diskErr, errDiskStalled) {
		return skip("the journal cannot be checked")
	}
	err := hc.opts.Journal(hc.ctx, file)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return skip("there is no journal yet")
	case err != nil:
		return fail(BlocksStart, "%s", brief(err)).withFix("cp -a " + hc.opts.Data + " " + hc.opts.Data + ".copy    # back it up first")
	}
	return ok("the journal %s is intact", file)
}

// UnfitRedisError is the error of Options.Redis for a Redis that responds, but must be set up differently.
type UnfitRedisError struct {
	Reason    string   // with its remedy
	Fix       []string // see Result
	Tolerated bool     // servers start nevertheless
}

func (e UnfitRedisError) Error() string { return e.Reason }

// checkRedis checks that Redis responds and is configured to keep acknowledged writes.
func (hc *hostChecker) checkRedis() Result {
	if hc.opts.Redis == nil {
		return skip("Redis is not configured: the journal is a file")
	}
	address, risks, err := hc.opts.Redis(hc.ctx)
	if unfit, ok := errors.AsType[UnfitRedisError](err); ok && unfit.Tolerated {
		return fail(RisksJournal, "%s", unfit.Reason).withFix(unfit.Fix...)
	} else if ok {
		return fail(BlocksStart, "%s", unfit.Reason).withFix(unfit.Fix...)
	}
	if err != nil {
		return fail(BlocksStart, "%s", brief(err)).withFix("gpupool journal " + address)
	}
	if len(risks) > 0 {
		return warn("%s responds, but can lose acknowledged writes: %s", address, strings.Join(risks, ". "))
	}
	return ok("%s responds and persists acknowledged writes", address)
}
