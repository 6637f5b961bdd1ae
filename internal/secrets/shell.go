package secrets

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/gpupool/gpupool/internal/core/work"
)

// The shell that a task was typed in is a secret, too: an environment holds keys. It lies beside
// those of its tenant, under a name that no secret has, until the task has ended.

// shellPrefix begins the names of shells.
const shellPrefix = ".shell-"

// maxShell is the largest that is kept, in bytes: more than a program may be given.
const maxShell = 4 << 20

// KeepShell keeps a shell and returns its name. The same one of the same submission gets the same
// name, so that a submission that is repeated is known as such.
func (s Store) KeepShell(tenant, submission string, shell Shell) (name string, err error) {
	if s.Dir == "" || !work.SecretName(tenant) {
		return "", work.Errorf(work.CodeConflict, "this server keeps no shells of tenant %s: leave the shell out", tenant)
	}
	b, err := json.Marshal(shell)
	if err != nil {
		return "", err
	}
	if len(b) > maxShell {
		return "", work.Errorf(work.CodeInvalid, "the environment has %d bytes, which no program can be given", len(b))
	}
	sum := sha256.Sum256(append([]byte(submission+"\x00"), b...))
	name = shellPrefix + hex.EncodeToString(sum[:16])
	if err := s.put(tenant, name, b); err != nil || shell.Upload == "" {
		return name, err
	}
	return name, errors.Join(s.hasTask(shell.Upload), s.mirrorUpload(shell.Upload))
}

// Shell reads one that is kept; that of no name is empty.
func (s Store) Shell(tenant, name string) (shell Shell, err error) {
	if name == "" {
		return shell, nil
	}
	if !isShell(tenant, name) || s.Dir == "" {
		return shell, fmt.Errorf("%q is no shell that is kept", name)
	}
	b, err := readIn(s.Dir, filepath.Join(tenant, name), maxShell)
	if errors.Is(err, fs.ErrNotExist) {
		return shell, errors.New("the environment that the task was submitted with is not on this machine: submit it again")
	}
	if err != nil {
		return shell, err
	}
	if err := json.Unmarshal(b, &shell); err != nil {
		return shell, fmt.Errorf("the shell that the task was typed in cannot be read: %w", err)
	}
	return shell, nil
}

// DropShell forgets a shell, and the folder that came with it; one that is not there is no error.
func (s Store) DropShell(tenant, name string) error {
	if !isShell(tenant, name) || s.Dir == "" {
		return nil
	}
	unlock, err := s.unlessPinned(shellsLock, syscall.LOCK_SH|syscall.LOCK_NB)
	if err != nil {
		return err
	}
	defer unlock()
	s.dropCopy(tenant, name)
	if shell, err := s.Shell(tenant, name); err == nil {
		if err := s.dropUpload(shell.Upload); err != nil {
			return err
		}
	}
	return ignoreMissing(os.Remove(filepath.Join(s.folder(tenant), name)))
}

// DropShells forgets all shells but those that are wanted.
func (s Store) DropShells(wanted func(tenant, name string) bool) error {
	if s.Dir == "" {
		return nil
	}
	sent := map[string]bool{}
	all, err := filepath.Glob(filepath.Join(s.Dir, "*", shellPrefix+"*"))
	for _, file := range all {
		tenant, name := filepath.Base(filepath.Dir(file)), filepath.Base(file)
		if !wanted(tenant, name) {
			err = errors.Join(err, s.DropShell(tenant, name))
		} else if shell, e := s.Shell(tenant, name); e == nil {
			sent[shell.Upload] = true
		}
	}
	return errors.Join(err, s.DropUploads(sent))
}

func isShell(tenant, name string) bool {
	return work.SecretName(tenant) && strings.HasPrefix(name, shellPrefix) && work.SecretName(name[1:])
}

// Shell is the state of the shell from which a task was submitted, so that it can run as if started there.
type Shell struct {
	Dir     string        `json:"dir,omitempty"`
	Environ []byte        `json:"environ,omitempty"` // KEY=VALUE entries, separated by zero bytes
	Umask   *int          `json:"umask,omitempty"`
	Limits  map[int]Limit `json:"limits,omitempty"` // by the kernel's resource number
	Upload  string        `json:"upload,omitempty"` // an uploaded directory, in a copy of which the task runs
}

// Limit is a resource limit of setrlimit(2).
type Limit struct {
	Soft uint64 `json:"now"`
	Hard uint64 `json:"most"`
}

// Env returns the environment, without the variables that describe a task from inside which it was submitted.
func (s Shell) Env() []string {
	return slices.DeleteFunc(strings.Split(string(s.Environ), "\x00"), func(kv string) bool {
		return kv == "" || strings.HasPrefix(kv, "GPUPOOL_ARRAY_") || strings.HasPrefix(kv, "GPUPOOL_PART=") || strings.HasPrefix(kv, "CUDA_MPS_")
	})
}
