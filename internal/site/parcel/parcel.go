// Package parcel copies files between directories as a tar archive. It runs with the caller's permissions, and
// never writes outside the target directory, even for a malicious archive. It costs one read of each file.
package parcel

import (
	"archive/tar"
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"
)

// Pack archives the named files, directories and symbolic links below dir. It skips other types, such as sockets.
func Pack(w io.Writer, dir string, names []string) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	out := tar.NewWriter(w)
	for _, name := range names {
		if err := packFile(out, root, name); err != nil {
			return err
		}
	}
	return out.Close()
}

func packFile(out *tar.Writer, root *os.Root, name string) error {
	info, err := root.Lstat(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // It was removed after it was listed.
	}
	if err != nil {
		return err
	}
	link := ""
	switch {
	case info.Mode()&fs.ModeSymlink != 0:
		if link, err = root.Readlink(name); err != nil {
			return err
		}
	case !info.IsDir() && !info.Mode().IsRegular():
		return nil
	}
	h, err := tar.FileInfoHeader(info, link)
	if err != nil {
		return err
	}
	h.Name = filepath.ToSlash(name)
	h.Uid = 0
	h.Gid = 0
	h.Uname = ""
	h.Gname = ""
	h.Format = tar.FormatPAX // PAX supports long and non-ASCII names, and sub-second times.
	if !info.Mode().IsRegular() {
		return out.WriteHeader(h)
	}
	f, err := root.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := out.WriteHeader(h); err != nil {
		return err
	}
	_, err = io.CopyN(out, f, h.Size)
	if errors.Is(err, io.EOF) { // The file has shrunk. If it has grown, only h.Size bytes are copied.
		err = fmt.Errorf("%s got shorter while it was read: try again", name)
	}
	return err
}

// UnpackOptions holds the options for extracting an archive. The zero value overwrites existing files.
type UnpackOptions struct {
	MaxModTime time.Time // if set, modification times are capped at this
	LimitMiB   int64     // if set, bounds the size of all files and the number of entries

	// Keep decides whether an existing file stays, if it is set. Only if it returns true may it have read the entry's content.
	Keep func(h *tar.Header, content io.Reader) bool
	// Wrote is told of each file and link that was extracted; optional.
	Wrote func(name string)
}

// Unpack extracts an archive into dir, and returns the number of its files and their total size.
func (u UnpackOptions) Unpack(r io.Reader, dir string) (files int, size int64, err error) {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return 0, 0, err
	}
	defer root.Close()
	for in := newLimitedReader(r, u.LimitMiB); ; {
		h, err := in.next()
		if errors.Is(err, io.EOF) {
			return files, size, nil
		}
		if err == nil && !filepath.IsLocal(filepath.FromSlash(h.Name)) {
			err = fmt.Errorf("the archive has a file %q, which is outside its directory", h.Name)
		}
		if err == nil {
			err = u.extract(root, in, h)
		}
		if err != nil {
			return files, size, err
		}
		if h.Typeflag != tar.TypeDir {
			files++
			size += h.Size
		}
	}
}

func (u UnpackOptions) extract(root *os.Root, in io.Reader, h *tar.Header) error {
	name := filepath.FromSlash(h.Name)
	if h.Typeflag == tar.TypeDir {
		return root.MkdirAll(name, h.FileInfo().Mode().Perm()|0o700)
	}
	if err := root.MkdirAll(filepath.Dir(name), 0o755); err != nil {
		return err
	}
	if old, err := root.Lstat(name); err == nil && !old.IsDir() {
		if u.Keep != nil && u.Keep(h, in) {
			return nil
		}
		if err := root.Remove(name); err != nil { // Never write through an existing link.
			return err
		}
	}
	if u.Wrote != nil {
		defer u.Wrote(name)
	}
	switch h.Typeflag {
	case tar.TypeSymlink:
		return root.Symlink(h.Linkname, name)
	case tar.TypeLink:
		return root.Link(filepath.FromSlash(h.Linkname), name)
	case tar.TypeReg, tar.TypeGNUSparse: // Its content is written below.
	default:
		return nil
	}
	f, err := root.OpenFile(name, os.O_CREATE|os.O_EXCL|os.O_WRONLY, h.FileInfo().Mode().Perm())
	if err != nil {
		return err
	}
	_, err = io.Copy(f, in)
	if err := cmp.Or(err, f.Close()); err != nil {
		_ = root.Remove(name) // A part of it would pass for a local edit.
		return err
	}
	at := h.ModTime
	if !u.MaxModTime.IsZero() && at.After(u.MaxModTime) {
		at = u.MaxModTime
	}
	return root.Chtimes(name, at, at)
}

// ListFiles walks dir, and returns the relative paths of the files and symbolic links for which wanted is true.
func ListFiles(dir string, wanted func(path string, info fs.FileInfo) bool) (names []string, err error) {
	err = filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err != nil || d.IsDir() {
			return err
		}
		info, err := d.Info()
		if errors.Is(err, fs.ErrNotExist) || err == nil && !wanted(path, info) {
			return nil
		}
		if err != nil { // A list that lacks it would pass for complete.
			return err
		}
		name, err := filepath.Rel(dir, path)
		names = append(names, name)
		return err
	})
	return names, err
}
