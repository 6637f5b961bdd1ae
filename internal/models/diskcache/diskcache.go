// Package diskcache makes and removes the directories in which llama.cpp keeps a model's prompts. Package engine names them.
// Call it as the engine's user, and where a file system that hangs holds up nobody else.
package diskcache

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
)

// Make makes a directory that only the user with uid can enter. It removes the model's other directories beside it, whose
// names begin with prefix: their prompts are of another command or other tenants.
func Make(dir, prefix string, uid int) error {
	if err := makePrivate(dir, uid); err != nil {
		return fmt.Errorf("cannot make a private directory for --cache-disk: %w: name one that the model's user can write to", err)
	}
	_ = removeExcept(filepath.Dir(dir), prefix, filepath.Base(dir)) // They only take space, and may be an earlier user's.
	return nil
}

func makePrivate(dir string, uid int) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	info, err := os.Lstat(dir)
	if err != nil {
		return err
	}
	if stat, ok := info.Sys().(*syscall.Stat_t); !info.IsDir() || ok && int(stat.Uid) != uid {
		return fmt.Errorf("%s is a link, or does not belong to user %d", dir, uid)
	}
	return os.Chmod(dir, 0o700) //nolint:gosec // It is a directory.
}

// Remove removes the directories in parent whose names begin with prefix. An engine that still runs then saves nothing:
// see engine.Command.DiskCacheLink.
func Remove(parent, prefix string) error { return removeExcept(parent, prefix, "") }

func removeExcept(parent, prefix, kept string) error {
	entries, err := os.ReadDir(parent)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, entry := range entries {
		if name := entry.Name(); strings.HasPrefix(name, prefix) && name != kept {
			// Its engine may be adding files, which it cannot under another name.
			path := filepath.Join(parent, name)
			if os.Rename(path, path+"-removed") == nil {
				path += "-removed"
			}
			err = errors.Join(err, os.RemoveAll(path))
		}
	}
	return err
}
