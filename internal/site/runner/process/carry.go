package process

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/internal/site/parcel"
	"github.com/gpupool/gpupool/internal/site/people"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// A folder can travel with a task, and what the task wrote there can be fetched. A process that has
// become the task's user unpacks and packs, so that nothing is read or written that the user could not.

// Words that make the shim's command such a process, with a carrier in JSON.
const (
	PackCommand   = "pack"
	UnpackCommand = "unpack"
)

// Transfer packs what was written in a folder since a time, or unpacks into it what is older.
type Transfer struct {
	Dir  string         `json:"dir"`
	User *people.Person `json:"user,omitempty"` // nil: who starts it
	Time time.Time      `json:"time"`
	Made time.Time      `json:"made,omitzero"` // the folder, with what was unpacked; zero: not known
}

func (c Transfer) Run(ctx context.Context, shim []string, word string, in io.Reader, out io.Writer) error {
	b, err := json.Marshal(c)
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, shim[0], append(slices.Clone(shim[1:]), word, string(b))...) //nolint:gosec // gpupool itself
	var said bytes.Buffer
	cmd.Stdin, cmd.Stdout, cmd.Stderr = in, out, &said
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("%w: %s", err, strings.TrimSpace(said.String()))
	}
	return nil
}

// transferMain is that process.
func transferMain(word, what string) int {
	var c Transfer
	err := json.Unmarshal([]byte(what), &c)
	if err == nil && c.User != nil {
		err = dropPrivileges(*c.User)
		noNewPrivileges()
	}
	switch {
	case err != nil:
	case word == UnpackCommand:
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

func (c Transfer) unpack(from io.Reader) error {
	z, err := gzip.NewReader(from)
	if err == nil {
		_, _, err = parcel.Unpacking{Latest: c.Time}.Unpack(z, c.Dir)
	}
	return err
}

func (c Transfer) pack(to io.Writer) error {
	names, err := parcel.Those(c.Dir, c.writtenByTask)
	if err != nil {
		return err
	}
	return parcel.Pack(to, c.Dir, names)
}

// writtenByTask reports whether the task wrote a file. One that it copied may have kept an older date, so it
// also counts when the kernel saw the file change last.
func (c Transfer) writtenByTask(path string, info fs.FileInfo) bool {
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
	c := Transfer{Dir: dir, User: s.launch.User, Time: time.Now().Add(-clockLag)}
	if err := c.Run(context.Background(), shim, UnpackCommand, f, nil); err != nil {
		return fmt.Errorf("cannot unpack the uploaded directory: %w", err)
	}
	return nil
}

// clockLag keeps what was unpacked older than the task, so that it is not taken for what that wrote.
const clockLag = 10 * time.Second

// Wrote implements runner.LogReader.
func (r *Runner) Wrote(ctx context.Context, id runner.ID) (io.ReadCloser, error) {
	dir := r.workDirOf(id)
	info, err := os.Lstat(dir)
	if errors.Is(err, fs.ErrNotExist) {
		dir = DirOf(r.root, id).Path(DirWork)
		info, err = os.Lstat(dir)
	}
	if err != nil {
		return nil, err
	}
	c := Transfer{Dir: dir}
	if st, is := info.Sys().(*syscall.Stat_t); is && int(st.Uid) != os.Geteuid() {
		c.User = &people.Person{}
		c.User.UID, c.User.GID = st.Uid, st.Gid
	}
	for first := id; first.Epoch > 0 && first.Epoch <= id.Epoch; first.Epoch-- { // the folder goes on with each attempt
		if info, err := os.Stat(DirOf(r.root, first).Path(FileStarted)); err == nil {
			c.Time = info.ModTime()
		}
		if info, err := os.Stat(DirOf(r.root, first).Path(FileMade)); err == nil && c.Made.IsZero() {
			c.Made = info.ModTime()
		}
	}
	ctx, stop := context.WithCancel(ctx)
	from, to := io.Pipe()
	go func() { to.CloseWithError(c.Run(ctx, r.o.ShimCommand, PackCommand, nil, to)) }()
	return cancelOnClose{from, stop}, nil
}

// cancelOnClose is a pipe whose writer ends when nobody reads any more.
type cancelOnClose struct {
	*io.PipeReader
	stop context.CancelFunc
}

// Close implements io.Closer.
func (s cancelOnClose) Close() error {
	s.stop()
	return s.PipeReader.Close()
}
