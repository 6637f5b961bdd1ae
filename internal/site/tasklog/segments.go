package tasklog

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// The files' names are these words, a dash, and the offset at which the segment begins.
const (
	fileLog   = "log"
	fileMarks = "err"
)

// fileSpare is an empty file that can become a segment when a full disk allows no new file.
const fileSpare = ".spare"

// segment is one file of output, with its file of marks.
type segment struct {
	path, marks string
	begin       int64       // the offset of its first byte
	format1     fs.FileInfo // nil unless a shim of 0.1.0 wrote it
}

func segmentAt(dir string, offset int64) segment {
	suffix := "-" + strconv.FormatInt(offset, 10)
	return segment{path: filepath.Join(dir, fileLog+suffix), marks: filepath.Join(dir, fileMarks+suffix), begin: offset}
}

func (s segment) remove() error { return errors.Join(os.Remove(s.path), os.Remove(s.marks)) }

// size returns the bytes in a segment, or 0 if it has been deleted.
func (s segment) size() int64 {
	info, err := os.Stat(s.path)
	if err != nil {
		return 0
	}
	return info.Size()
}

// Size returns the bytes of output that are stored in a directory.
func Size(dir string) (sum int64) {
	all, _ := segments(dir) // What cannot be listed cannot be discarded either.
	for _, s := range all {
		sum += s.size()
	}
	return sum
}

// Discard deletes the output of a member that has ended, unless a foreground reader still needs it. An empty segment
// stays at its end, so that readers find a gap and not an empty log.
func Discard(dir string) error {
	all, err := segments(dir)
	if len(all) == 0 || slices.ContainsFunc(all, segment.inUse) {
		return err
	}
	last := all[len(all)-1]
	end := segmentAt(dir, last.begin+last.size())
	if err := errors.Join(os.Truncate(last.path, 0), os.Rename(last.path, end.path)); err != nil {
		return err
	}
	for _, s := range all {
		if s.path != end.path {
			_ = s.remove() // Of the last one, only the marks are left.
		}
	}
	return nil
}

// segments lists the segments in a directory, the oldest first.
func segments(dir string) (out []segment, err error) {
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for _, e := range entries {
		if at, is := strings.CutPrefix(e.Name(), fileLog+"-"); is {
			if n, err := strconv.ParseInt(at, 10, 64); err == nil {
				out = append(out, segmentAt(dir, n))
			}
		}
	}
	if len(out) == 0 {
		return format1Segments(dir, entries), nil
	}
	slices.SortFunc(out, func(a, b segment) int { return cmp.Compare(a.begin, b.begin) })
	return out, nil
}

// LastFile returns the path of the newest segment in a directory, or "" if there is none.
func LastFile(dir string) string {
	if all, _ := segments(dir); len(all) > 0 {
		return all[len(all)-1].path
	}
	return ""
}

// format1Segments lists the log files of a shim of 0.1.0, the oldest first. It writes to the file log, and
// renames that to log-TIMESTAMP when it is full. So offsets count from the oldest file that is left.
func format1Segments(dir string, entries []fs.DirEntry) (parts []segment) {
	var names []string
	for _, e := range entries { // sorted by name, and so by time
		if strings.HasPrefix(e.Name(), fileLog+"-") {
			names = append(names, e.Name())
		}
	}
	at := int64(0)
	for _, name := range append(names, fileLog) {
		if info, err := os.Stat(filepath.Join(dir, name)); err == nil {
			parts = append(parts, segment{path: filepath.Join(dir, name), begin: at, format1: info})
			at += info.Size()
		}
	}
	return parts
}

// alignFormat1 keeps the reader's position valid after the shim has deleted old files, which moves
// the positions of the others. The open file is the fixed point.
func (l *reader) alignFormat1(parts []segment) {
	if l.file == nil || parts[0].format1 == nil {
		return
	}
	open, err := l.file.Stat()
	if err != nil {
		return
	}
	shift := l.begin + open.Size() // it was deleted too: go on with the oldest that is left
	if i := slices.IndexFunc(parts, func(p segment) bool { return os.SameFile(p.format1, open) }); i >= 0 {
		shift = l.begin - parts[i].begin
	}
	for i := range parts {
		parts[i].begin += shift
	}
}
