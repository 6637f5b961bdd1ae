package protocol

import (
	"crypto/rand"
	"os"
	"path/filepath"
)

// A working directory that is missing was either deleted by hand, or is on a file system that is not mounted. A marker beside
// the working directories tells which. It has a random name, because later tasks may write to the bare mount point.

// DirVolumes holds the markers, in the parent of the working directories.
const DirVolumes = ".volumes"

// NoteWorkDirLeft writes FileWorkDirLeft, with the marker of the file system that parent is on now.
func (d Dir) NoteWorkDirLeft(parent string) error {
	marker := filepath.Join(DirVolumes, rand.Text())
	if markers, _ := os.ReadDir(filepath.Join(parent, DirVolumes)); len(markers) > 0 {
		marker = filepath.Join(DirVolumes, markers[0].Name())
	} else if os.MkdirAll(filepath.Join(parent, marker), 0o700) != nil {
		marker = "" // As in data format 14, parent itself stands for it.
	}
	return os.WriteFile(d.Path(FileWorkDirLeft), []byte(marker), 0o600)
}

// WorkDirMarker returns the path, below the parent of the working directories, that exists while their file system is
// mounted. It is empty if none was noted.
func (d Dir) WorkDirMarker() string {
	b, _ := os.ReadFile(d.Path(FileWorkDirLeft))
	return string(b)
}
