package fetched

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/parcel"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// laptop has one file. Times are in minutes from the submission.
type laptop struct {
	*testing.T
	dir       string
	submitted time.Time
	kept      int
}

func (l *laptop) writeTo(dir, text string, minute int) {
	path, at := filepath.Join(dir, "file"), l.submitted.Add(time.Duration(minute)*time.Minute)
	if err := errors.Join(os.WriteFile(path, []byte(text), 0o600), os.Chtimes(path, at, at)); err != nil {
		l.Fatal(err)
	}
}

func (l *laptop) write(text string, minute int) { l.writeTo(l.dir, text, minute) }

func (l *laptop) upload(task uint64) { Snapshot(l.dir, []string{"file"}).SaveAsUpload(task) }

func (l *laptop) archive(text string, minute int) *bytes.Buffer {
	from, b := l.TempDir(), &bytes.Buffer{}
	l.writeTo(from, text, minute)
	if err := parcel.Pack(b, from, []string{"file"}); err != nil {
		l.Fatal(err)
	}
	return b
}

func (l *laptop) unpack(task uint64, b *bytes.Buffer) error {
	_, _, err := Fetch{Dir: l.dir, Task: task, Submitted: l.submitted, Kept: func(_, _ string) { l.kept++ }}.Unpack(b)
	return err
}

func (l *laptop) fetch(task uint64, text string, minute int) {
	if err := l.unpack(task, l.archive(text, minute)); err != nil {
		l.Fatal(err)
	}
}

func TestOnlyEditsAreKept(t *testing.T) {
	for name, c := range map[string]struct {
		steps func(*laptop)
		want  string
		kept  int
	}{
		"an edit before the task's write": {func(l *laptop) { l.write("v1", -9); l.upload(1); l.write("edit", 1); l.fetch(1, "result", 5) }, "edit", 1},
		"an edit with an old time":        {func(l *laptop) { l.write("v1", -9); l.upload(1); l.write("edit", -9); l.fetch(1, "result", 5) }, "edit", 1},
		"an edit that was uploaded again": {func(l *laptop) {
			l.write("v1", -9)
			l.upload(1)
			l.write("edit", -8)
			l.upload(2)
			l.fetch(1, "result", 5)
		}, "edit", 1},
		"an edit of a fetched file":   {func(l *laptop) { l.fetch(1, "early", -5); l.write("edit", -4); l.fetch(1, "late", 5) }, "edit", 1},
		"a new file, without records": {func(l *laptop) { l.write("notes", 1); l.fetch(1, "result", 5) }, "notes", 1},
		"a later task's result":       {func(l *laptop) { l.fetch(2, "second", 9); l.fetch(1, "first", 5) }, "second", 1},

		"an upload that was only touched": {func(l *laptop) { l.write("v1", -9); l.upload(1); l.write("v1", 9); l.fetch(1, "result", 5) }, "result", 0},
		"a result that has grown":         {func(l *laptop) { l.fetch(1, "early", 1); l.fetch(1, "late", 5) }, "late", 0},
		"the same result again":           {func(l *laptop) { l.write("result", 9); l.fetch(1, "result", 5) }, "result", 0},
		"an old file, without records":    {func(l *laptop) { l.write("stale", -9); l.fetch(1, "result", 5) }, "result", 0},
		"an edit that the task was given": {func(l *laptop) { l.fetch(1, "one", -9); l.write("edit", -8); l.upload(2); l.fetch(2, "two", 5) }, "two", 0},
		"a download that was cut": {func(l *laptop) {
			b := l.archive(string(make([]byte, 9000)), -5)
			b.Truncate(5000)
			unittest.Equal(l.T, "the first fetch fails", l.unpack(1, b) != nil, true)
			l.fetch(1, "whole", -5)
		}, "whole", 0},
	} {
		t.Run(name, func(t *testing.T) {
			t.Setenv("HOME", t.TempDir())
			t.Setenv("XDG_CACHE_HOME", "")
			l := &laptop{T: t, dir: t.TempDir(), submitted: time.Now()}
			c.steps(l)
			got, _ := os.ReadFile(filepath.Join(l.dir, "file"))
			unittest.Equal(t, "the file", string(got), c.want)
			unittest.Equal(t, "files reported as kept", l.kept, c.kept)
		})
	}
}

// A rerun starts from the first upload again, so it has none of the edits since.
func TestAnEditBeforeARerunIsKept(t *testing.T) {
	t.Setenv("HOME", t.TempDir())
	t.Setenv("XDG_CACHE_HOME", "")
	l := &laptop{T: t, dir: t.TempDir(), submitted: time.Now()}
	history := map[uint64]apitype.Task{
		2: {ID: 2, Array: 1, Submitted: l.submitted},
		5: {ID: 5, RerunOf: 2, Submitted: l.submitted.Add(2 * time.Minute)},
	}
	lookUp := func(id uint64) (apitype.Task, error) {
		if t, found := history[id]; found {
			return t, nil
		}
		return apitype.Task{}, errors.New("not found")
	}
	rerun := apitype.Task{ID: 6, RerunOf: 5, Submitted: l.submitted.Add(3 * time.Minute)}
	l.write("v1", -9)
	l.upload(1)
	l.write("edit", 1)
	f := Fetch{Dir: l.dir, Kept: func(_, _ string) { l.kept++ }}
	f.Task, f.Submitted = Origin(rerun, lookUp)
	_, _, err := f.Unpack(l.archive("result", 5))
	unittest.Equal(t, "the error", err, nil)
	got, _ := os.ReadFile(filepath.Join(l.dir, "file"))
	unittest.Equal(t, "the file", string(got), "edit")
	unittest.Equal(t, "the upload", f.Task, 1)

	delete(history, 2)
	id, _ := Origin(rerun, lookUp)
	unittest.Equal(t, "the upload of a task that has left the history", id, 2)
}
