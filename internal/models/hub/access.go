package hub

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"syscall"
)

// Root neither writes nor deletes in another user's cache. That user could not change what root leaves there, may use the
// files with another server, and controls where their paths lead.

// ownerOf returns the user ID of the owner of the file at path, whose description is info.
func ownerOf(path string, info fs.FileInfo) int {
	const nfsMagic, nobody = 0x6969, 65534
	stat, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return -1
	}
	// By default an NFS server treats root as nobody (root_squash in exports(5)), who then owns root's own files.
	var disk syscall.Statfs_t
	isOnNFS := syscall.Statfs(path, &disk) == nil && disk.Type == nfsMagic
	if isOnNFS && stat.Uid == nobody && os.Geteuid() == 0 {
		return 0
	}
	return int(stat.Uid)
}

func userName(uid int) string {
	if u, err := user.LookupId(strconv.Itoa(uid)); err == nil {
		return u.Username
	}
	return strconv.Itoa(uid)
}

// foreignDir returns a directory that makes a repository's place another user's than root's, and its owner. It returns ""
// if there is none, or if this process is not root's: file permissions then decide.
func foreignDir(cache, id string) (dir string, uid int) {
	if os.Geteuid() != 0 {
		return "", 0
	}
	cache, _ = filepath.Abs(cache) // It fails only without a working directory, in which nothing can be written either.
	dirs := []string{RepoDir(cache, id), cache}
	if filepath.Base(cache) == "hub" { // The cache is a part of HF_HOME.
		dirs = append(dirs, filepath.Dir(cache))
	}
	// A new cache is in the nearest directory that exists. One that is open to all, like many volumes, is nobody's.
	nearest := cache
	for !exists(nearest) && nearest != filepath.Dir(nearest) {
		nearest = filepath.Dir(nearest)
	}
	if info, err := os.Stat(nearest); err == nil && info.Mode().Perm()&0o002 == 0 {
		dirs = append(dirs, nearest)
	}
	for _, dir := range dirs {
		for _, stat := range []func(string) (fs.FileInfo, error){os.Lstat, os.Stat} { // A link counts, and so does its target.
			if info, err := stat(dir); err == nil && ownerOf(dir, info) != 0 {
				return dir, ownerOf(dir, info)
			}
		}
	}
	return "", 0
}

// CheckWritable fails if this process is root's, and a repository would be in another user's cache.
func CheckWritable(cache, id string) error {
	if dir, uid := foreignDir(cache, id); dir != "" {
		return fmt.Errorf("cannot download %s into %s as root, because %s belongs to user %s, who could not change root's files: "+
			"run this as that user, or set HF_HOME to a directory of root's", id, cache, dir, userName(uid))
	}
	return nil
}

// CheckDeletable fails if the entry is in another user's cache.
func (e Entry) CheckDeletable() error {
	repo, err := e.openOwnRepo()
	if err != nil {
		return err
	}
	return repo.Close()
}

// openOwnRepo opens the entry's repository if this user may delete in it. It checks the directory that it has opened, so
// replacing a part of the path afterwards redirects nothing.
func (e Entry) openOwnRepo() (*os.Root, error) {
	repo, err := os.OpenRoot(RepoDir(e.Cache, e.Repo))
	if err != nil {
		return nil, err
	}
	info, err := repo.Stat(".")
	if err == nil {
		owner := ownerOf(repo.Name(), info)
		if dir, uid := foreignDir(e.Cache, e.Repo); owner == os.Geteuid() && dir != "" {
			// Releases up to 0.8.0 let root download there.
			err = fmt.Errorf("it is root's, but in another user's cache: chown -R %s %s, and run this as that user", userName(uid), repo.Name())
		} else if owner != os.Geteuid() {
			err = fmt.Errorf("it is in another user's cache: run this as user %s", userName(owner))
		}
	}
	if err != nil {
		return nil, errors.Join(err, repo.Close())
	}
	return repo, nil
}
