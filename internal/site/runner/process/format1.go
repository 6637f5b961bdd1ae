package process

import (
	"errors"
	"io/fs"
	"os"
	"slices"
	"strings"
)

// A shim outlives an upgrade of the server, so the runner also meets shims of data format 1 and
// their directories. They have no socket. They write all output to the file log, and rename that to
// log-TIMESTAMP when it is full.

var errFormat1Shim = errors.New("it was started by an earlier release, which cannot exec, attach input, forward ports or pass on signals. " +
	"It keeps running, and logs and cancel work; gpupool task requeue restarts it under this release")

// hasFormat1Shim reports whether the program runs under a shim that will never listen. Later shims
// open their socket before they write the state file, and their spec names the boot.
func (f Dir) hasFormat1Shim() bool {
	var l Launch
	known, err := f.Read(FileSpec, &l)
	return err == nil && known && l.Boot == "" && f.Has(FileState) && !f.Has(FileSocket)
}

// format1Parts lists the log files among a directory's entries, oldest first. Their names hold no
// positions, so these count from the oldest file that is left.
func (f Dir) format1Parts(entries []fs.DirEntry) (parts []segment) {
	var names []string
	for _, e := range entries { // sorted by name, and so by time
		if strings.HasPrefix(e.Name(), fileLog+"-") {
			names = append(names, e.Name())
		}
	}
	at := int64(0)
	for _, name := range append(names, fileLog) {
		if info, err := os.Stat(f.Path(name)); err == nil {
			parts = append(parts, segment{path: f.Path(name), begin: at, format1: info})
			at += info.Size()
		}
	}
	return parts
}

// alignFormat1 keeps the reader's position valid after the shim has deleted old files, which moves
// the positions of the others. The open file is the fixed point.
func (l *Reader) alignFormat1(parts []segment) {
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
