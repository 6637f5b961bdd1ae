// Package parcel carries files from one folder to another, as a tar archive between them. Whoever packs
// and unpacks does so with their own rights, and writes nothing outside the folder, whatever an archive says.
//
// It costs what the files have, read once.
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

// Pack writes the named files, folders and links of a folder. What is neither, such as a socket, is left out.
func Pack(w io.Writer, dir string, names []string) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	out := tar.NewWriter(w)
	for _, name := range names {
		if err := add(out, root, name); err != nil {
			return err
		}
	}
	return out.Close()
}

func add(out *tar.Writer, root *os.Root, name string) error {
	info, err := root.Lstat(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // removed meanwhile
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
	h.Name, h.Uid, h.Gid, h.Uname, h.Gname = filepath.ToSlash(name), 0, 0, "", ""
	h.Format = tar.FormatPAX // names of any language and length, and parts of a second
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
	if _, err = io.CopyN(out, f, h.Size); errors.Is(err, io.EOF) { // one that grows is taken as it was
		err = fmt.Errorf("%s got shorter while it was read: try again", name)
	}
	return err
}

// Unpacking is how an archive is unpacked. The zero value writes over what is there.
type Unpacking struct {
	Latest time.Time                   // no file is said to be newer; zero: as the archive says
	Keep   func(name string) (by bool) // told of a file that is newer here than in the archive: it stays if true; nil: none does
}

// Unpack writes an archive into a folder, and returns how many files it had, and their size.
func (u Unpacking) Unpack(r io.Reader, dir string) (files int, size int64, err error) {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return 0, 0, err
	}
	defer root.Close()
	for in := tar.NewReader(r); ; {
		h, err := in.Next()
		if errors.Is(err, io.EOF) {
			return files, size, nil
		}
		if err == nil && !filepath.IsLocal(filepath.FromSlash(h.Name)) {
			err = fmt.Errorf("the archive has a file %q, which is outside its directory", h.Name)
		}
		if err == nil {
			err = u.put(root, in, h)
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

func (u Unpacking) put(root *os.Root, in io.Reader, h *tar.Header) error {
	name := filepath.FromSlash(h.Name)
	if h.Typeflag == tar.TypeDir {
		return root.MkdirAll(name, h.FileInfo().Mode().Perm()|0o700)
	}
	if err := root.MkdirAll(filepath.Dir(name), 0o755); err != nil {
		return err
	}
	if old, err := root.Lstat(name); err == nil && !old.IsDir() {
		if u.Keep != nil && old.ModTime().After(h.ModTime) && u.Keep(name) {
			return nil
		}
		if err := root.Remove(name); err != nil { // else a link would lead to another file
			return err
		}
	}
	switch h.Typeflag {
	case tar.TypeSymlink:
		return root.Symlink(h.Linkname, name)
	case tar.TypeReg:
	default:
		return nil
	}
	f, err := root.OpenFile(name, os.O_CREATE|os.O_EXCL|os.O_WRONLY, h.FileInfo().Mode().Perm())
	if err != nil {
		return err
	}
	_, err = io.Copy(f, in)
	if err := cmp.Or(err, f.Close()); err != nil {
		return err
	}
	at := h.ModTime
	if !u.Latest.IsZero() && at.After(u.Latest) {
		at = u.Latest
	}
	return root.Chtimes(name, at, at)
}

// Those lists the files and links of a folder, at any depth, that are wanted.
func Those(dir string, wanted func(path string, info fs.FileInfo) bool) (names []string, err error) {
	err = filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err != nil || d.IsDir() {
			return err
		}
		info, err := d.Info()
		if err != nil || !wanted(path, info) {
			return nil //nolint:nilerr // removed meanwhile
		}
		name, err := filepath.Rel(dir, path)
		names = append(names, name)
		return err
	})
	return names, err
}
