// Package datadir manages the small files in a server's data directory: tokens, the installation ID, and the
// address at which local clients find the server. All of them are written atomically.
package datadir

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/fsutil"
)

// Names in the data directory.
const (
	AdminToken       = "admin.token"         // readable by its owner only
	MetricsToken     = "metrics-token"       // the token for remote scrapers
	ServerFile       = "server.json"         // a Server
	ModelUsage       = "model-usage.json"    // model usage by tenant
	DailyUsage       = "model-usage-daily"   // a directory with the daily totals of model usage
	TokenUse         = "token-use.json"      //nolint:gosec // It holds no secret, only when each token was last used.
	TokenLog         = "token-changes.jsonl" //nolint:gosec // It has hashes and no secret; see package tokenlog.
	InstallationFile = "installation"        // the installation ID
	Accounts         = "accounts.json"       // the system accounts of tenants
	RequestLog       = "requests"            // a directory with the log of model requests
	Output           = "output"              // the recorded output of pods, with a directory TASK.EPOCH.MEMBER for each
)

// Make creates the data directory and checks that it is writable.
func Make(dataDir string) error {
	if err := os.MkdirAll(dataDir, 0o700); err != nil {
		return fmt.Errorf("cannot create the data directory %s: %w; give another with --data", dataDir, err)
	}
	probe, err := os.CreateTemp(dataDir, ".probe-*")
	if err != nil {
		return fmt.Errorf("cannot write to the data directory %s: %w; make it writable for this user, or give another with --data",
			dataDir, err)
	}
	_ = probe.Close()
	_ = os.Remove(probe.Name())
	return nil
}

// HasServed reports whether a server has opened its journal in a data directory, which it does before it opens the request
// log. The tokens and the installation ID prove nothing, since an admin may supply them, here or as credentials.
func HasServed(dataDir string) bool {
	files, _ := os.ReadDir(filepath.Join(dataDir, RequestLog))
	return slices.ContainsFunc(files, func(f fs.DirEntry) bool { return !f.IsDir() })
}

// Installation returns the data directory's unique ID, which is generated on first use.
func Installation(dataDir string) (string, error) {
	return Token(filepath.Join(dataDir, InstallationFile), "installation", rand.Text)
}

// Token reads the token at path, or generates and stores one. A Credential with the file's name takes precedence, and
// is not stored. kind names the token in errors.
func Token(path, kind string, generate func() string) (string, error) {
	if t, err := readToken(path, kind, generate); !errors.Is(err, fs.ErrNotExist) {
		return t, err
	}
	t := generate()
	// Unlike a rename, a link fails if the file exists.
	if err := fsutil.Publish(path, []byte(t+"\n"), os.Link); errors.Is(err, fs.ErrExist) { // Another server won the race.
		return Token(path, kind, generate)
	} else if err != nil {
		return "", err
	}
	return t, fsutil.SyncDir(filepath.Dir(path))
}

// CheckToken fails if Token would refuse the file's content. It changes nothing. A file that this user cannot read passes,
// since the server may run as another.
func CheckToken(path, kind string, generate func() string) error {
	_, err := readToken(path, kind, generate)
	if _, isUnreadable := errors.AsType[*fs.PathError](err); isUnreadable {
		return nil
	}
	return err
}

func readToken(path, kind string, generate func() string) (string, error) {
	if t := Credential(filepath.Base(path)); t != "" {
		return t, nil
	}
	b, err := os.ReadFile(path)
	if err != nil {
		return "", fmt.Errorf("the %s token cannot be read: %w", kind, err)
	}
	t, err := ParseToken(b, len(generate()))
	if err != nil {
		return "", fmt.Errorf("%s is %w: restore it from a backup, or remove it, and the next start makes a new %s token", path, err, kind)
	}
	return t, nil
}

// minTokenLength holds a prefix and 64 bits in hexadecimal.
const minTokenLength = 20

// ParseToken returns the token in a file's content, unless that is damaged. A token that gpupool has written has
// usualLength, and ends with a newline. One that an admin has written may be shorter.
func ParseToken(file []byte, usualLength int) (string, error) {
	t := strings.TrimSpace(string(file))
	switch {
	case t == "":
		return "", errors.New("empty")
	case strings.ContainsFunc(t, func(r rune) bool { return r <= ' ' || r > '~' }):
		return "", errors.New("damaged, since it has characters that no token has")
	case len(t) < usualLength && (len(t) < minTokenLength || file[len(file)-1] != '\n'):
		return "", fmt.Errorf("cut short, with %d of %d characters (one of your own needs %d, and a final newline)", len(t), usualLength, minTokenLength)
	}
	return t, nil
}

// Credential returns the named secret from $CREDENTIALS_DIRECTORY, as provided by systemd or Kubernetes, or "".
func Credential(name string) string {
	dir := os.Getenv("CREDENTIALS_DIRECTORY")
	if dir == "" {
		return ""
	}
	b, err := os.ReadFile(filepath.Join(dir, name)) //nolint:gosec // The directory comes from systemd, and the names are constants.
	if err != nil {
		return ""
	}
	return strings.TrimSpace(string(b))
}

// Write atomically replaces a file, and makes it readable only by its owner.
func Write(path string, b []byte) error { return fsutil.WriteFile(path, b, 0o600) }

// SetAside renames a damaged file, so that it is kept when a new one is written. It returns the new path.
func SetAside(path string) (string, error) {
	kept := path + ".damaged-" + time.Now().UTC().Format("20060102T150405.000")
	return kept, os.Rename(path, kept)
}
