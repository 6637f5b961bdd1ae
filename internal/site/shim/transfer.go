package shim

import (
	"compress/gzip"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/internal/site/parcel"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

// transfer adds the shim's methods to a Transfer.
type transfer protocol.Transfer

// transferMain is that process.
func transferMain(word, what string) int {
	var c transfer
	err := json.Unmarshal([]byte(what), &c)
	if err == nil && c.User != nil {
		err = dropPrivileges(*c.User)
		noNewPrivileges()
	}
	switch {
	case err != nil:
	case word == protocol.UnpackCommand:
		err = c.unpack(os.Stdin)
	default:
		err = c.pack(os.Stdout)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return 0
}

func (c transfer) unpack(from io.Reader) error {
	z, err := gzip.NewReader(from)
	if err == nil {
		_, _, err = parcel.Unpacking{Latest: c.Time}.Unpack(z, c.Dir)
	}
	return err
}

func (c transfer) pack(to io.Writer) error {
	names, err := parcel.Those(c.Dir, c.writtenByTask)
	if err != nil {
		return err
	}
	return parcel.Pack(to, c.Dir, names)
}

// writtenByTask reports whether the task wrote a file. One that it copied may have kept an older date, so it
// also counts when the kernel saw the file change last.
func (c transfer) writtenByTask(path string, info fs.FileInfo) bool {
	var st unix.Stat_t
	return info.ModTime().After(c.Time) || !c.Made.IsZero() && unix.Lstat(path, &st) == nil && time.Unix(st.Ctim.Unix()).After(c.Made)
}

// unpack puts the folder that came with a task where it will run.
func (s *shim) unpack(upload, dir string) error {
	if upload == "" {
		return nil
	}
	f, err := s.launch.Secrets.Upload(upload)
	if err != nil {
		return err
	}
	defer f.Close()
	shim := append([]string{selfPath()}, os.Args[1:len(os.Args)-1]...)
	c := protocol.Transfer{Dir: dir, User: s.launch.User, Time: time.Now().Add(-clockLag)}
	if err := c.Run(context.Background(), shim, protocol.UnpackCommand, f, nil); err != nil {
		return fmt.Errorf("cannot unpack the uploaded directory: %w", err)
	}
	return nil
}

// clockLag keeps what was unpacked older than the task, so that it is not taken for what that wrote.
const clockLag = 10 * time.Second
