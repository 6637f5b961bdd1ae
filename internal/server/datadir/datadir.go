// Package datadir is what a server keeps in its data folder beside the journal: its tokens, its name, and where
// clients on the same machine find it.
//
// Every file is small, and is there whole or not at all. Nothing here grows with the cluster.
package datadir

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/gpupool/gpupool/internal/fsutil"
)

// Files of the folder.
const (
	AdminToken       = "admin.token"      // readable by its owner only
	MetricsToken     = "metrics-token"    // what a scraper on another machine shows
	ServerFile       = "server.json"      // a Server
	ModelUsage       = "model-usage.json" // what each tenant asked of each model
	InstallationFile = "installation"     // the name of this pool
	Output           = "output"           // the recorded output of pods, with a directory TASK.EPOCH.MEMBER for each
)

// Make makes the folder, and tries whether it can be written.
func Make(data string) error {
	if err := os.MkdirAll(data, 0o700); err != nil {
		return fmt.Errorf("cannot create the data directory %s: %w; give another with --data", data, err)
	}
	probe, err := os.CreateTemp(data, ".probe-*")
	if err != nil {
		return fmt.Errorf("cannot write to the data directory %s: %w; make it writable for this user, or give another with --data", data, err)
	}
	probe.Close()           //nolint:errcheck // empty
	os.Remove(probe.Name()) //nolint:errcheck // made just now
	return nil
}

// Installation is a name that no other data folder has, made once.
func Installation(data string) (string, error) {
	return Token(filepath.Join(data, InstallationFile), "installation", rand.Text)
}

// Token reads a token, or makes one at the first start.
// One that systemd hands over (LoadCredential=) comes first, and is not written down.
func Token(path, what string, fresh func() string) (string, error) {
	if t := Credential(filepath.Base(path)); t != "" {
		return t, nil
	}
	b, err := os.ReadFile(path)
	if err == nil {
		if t := strings.TrimSpace(string(b)); t != "" {
			return t, nil
		}
		return "", fmt.Errorf("%s is empty: remove it, and the next start makes a new %s token", path, what)
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return "", fmt.Errorf("the %s token cannot be read: %w", what, err)
	}
	t := fresh()
	if err := create(path, []byte(t+"\n")); errors.Is(err, fs.ErrExist) { // another server was first
		return Token(path, what, fresh)
	} else if err != nil {
		return "", err
	}
	return t, nil
}

// Credential is a secret that systemd or Kubernetes hands over under this name, or "".
func Credential(name string) string {
	dir := os.Getenv("CREDENTIALS_DIRECTORY")
	if dir == "" {
		return ""
	}
	b, err := os.ReadFile(filepath.Join(dir, name)) //nolint:gosec // the folder is systemd's, the names are constants
	if err != nil {
		return "" // not among those of the unit
	}
	return strings.TrimSpace(string(b))
}

// Write puts a file in place whole or not at all, readable by this user only.
func Write(path string, b []byte) error { return fsutil.WriteFile(path, b, 0o600) }

// create is Write that fails if the file exists, which a rename would not.
func create(path string, b []byte) error {
	f, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+"-*") // mode 0600
	if err != nil {
		return err
	}
	defer os.Remove(f.Name()) //nolint:errcheck // It has its second name by then.
	_, err = f.Write(b)
	if err := cmp.Or(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	return os.Link(f.Name(), path)
}
