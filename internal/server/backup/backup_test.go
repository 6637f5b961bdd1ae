package backup

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/journal/memory"
	"github.com/gpupool/gpupool/internal/journal/portable"
	"github.com/gpupool/gpupool/internal/secrets"
	"github.com/gpupool/gpupool/internal/server/audit"
	"github.com/gpupool/gpupool/internal/server/datadir"
	"github.com/gpupool/gpupool/internal/server/loop"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantError(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("got error %v, want one with %q", err, text)
	}
}

// installation is a data directory with a journal, in which task 1 is running and task 2 is starting.
type installation struct {
	t       *testing.T
	data    string
	config  engine.Config
	journal *memory.Journal
	writer  *loop.Writer
}

func newInstallation(t *testing.T) *installation {
	model := gpu.Builtin()[0]
	in := &installation{t: t, data: t.TempDir(), journal: memory.New(), config: engine.Config{Models: []*gpu.Geometry{gpu.NewGeometry(model)}}}
	var err error
	in.writer, err = loop.Recover(t.Context(), in.config, in.journal, 0)
	must(t, err)
	in.apply(engine.SetPools{Pools: []work.Pool{{Name: "p", Mode: work.Dynamic}}})
	in.apply(engine.SetTenant{Tenant: work.Tenant{Name: "ann"}})
	in.apply(engine.SetToken{Token: work.Token{ID: "1", Role: work.RoleTenant, Tenant: "ann", Hash: "h"}})
	in.apply(engine.Inventory{Site: "fake", Hosts: []gpu.HostInfo{{
		Name: "h", Driver: "fake", CPUMilli: 8000, MemMiB: 1 << 20, GPUs: []gpu.GPUInfo{{ID: "a", Model: model.Key}, {ID: "b", Model: model.Key}},
	}}})
	for commands := in.submit(); len(commands) > 0; {
		commands = in.apply(engine.SuccessEvent(commands[0], []string{"a"}))
	}
	in.submit()
	return in
}

func (in *installation) apply(ev engine.Event) []work.Command {
	in.t.Helper()
	batch, err := in.writer.Apply(in.t.Context(), 1, ev)
	must(in.t, err)
	must(in.t, batch.Replies[0].Err)
	return batch.Commands
}

func (in *installation) submit() []work.Command {
	return in.apply(engine.Submit{Spec: work.Spec{Tenant: "ann", Pool: "p", Command: []string{"x"}, Request: work.Request{GPUs: 1}}})
}

func (in *installation) export(ctx context.Context) ([]byte, error) {
	var b bytes.Buffer
	_, err := portable.Export(ctx, in.journal, &b, nil)
	return b.Bytes(), err
}

func (in *installation) source() Source {
	return Source{DataDir: in.data, Engine: in.config, Secrets: secrets.Store{Dir: filepath.Join(in.data, secretsDir)}, Journal: in.export}
}

// stage takes a backup and stages it in a data directory.
func stage(t *testing.T, from Source, data string) *Staged {
	t.Helper()
	var archive bytes.Buffer
	_, err := Write(t.Context(), &archive, from)
	must(t, err)
	staged, err := Stage(t.Context(), writeFile(t, t.TempDir(), "backup", archive.String()), data, from.Engine)
	must(t, err)
	return staged
}

func writeFile(t *testing.T, dir, name, content string) string {
	t.Helper()
	file := filepath.Join(dir, name)
	must(t, os.MkdirAll(filepath.Dir(file), 0o700))
	must(t, os.WriteFile(file, []byte(content), 0o600))
	return file
}

// readFile returns a file's content, or "" if it is missing.
func readFile(dir, name string) string {
	b, _ := os.ReadFile(filepath.Join(dir, name))
	return string(b)
}

func TestCarryOver(t *testing.T) {
	for _, tc := range []struct {
		name         string
		installation string // of the target; the backup's is "old"
		noJournal    bool
		lastTask     work.TaskID
		tokens       int
		adminToken   string
	}{
		{"same installation", "old", false, 3, 0, "new"},
		{"lost journal", "old", true, 2 + skippedIDs, 1, "new"},
		{"other installation", "other", false, 2 + skippedIDs, 1, "old"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			in := newInstallation(t)
			for _, name := range []string{datadir.InstallationFile, datadir.AdminToken, datadir.MetricsToken} {
				writeFile(t, in.data, name, "old")
			}
			target := t.TempDir()
			writeFile(t, target, datadir.InstallationFile, tc.installation)
			writeFile(t, target, datadir.AdminToken, "new")
			staged := stage(t, in.source(), target)
			in.submit()
			in.apply(engine.RemoveToken{ID: "1"})
			current, err := in.export(t.Context())
			must(t, err)
			if tc.noJournal {
				current = nil
			}

			warning, err := staged.CarryOver(t.Context(), in.config, current)
			must(t, err)
			state, err := replay(t.Context(), in.config, []byte(readFile(staged.Dir, JournalName)), &Manifest{})
			must(t, err)
			if state.LastTask() != tc.lastTask || len(state.Tokens()) != tc.tokens || (warning != "") != (tc.tokens > 0) {
				t.Errorf("got last task %d, tokens %v and warning %q", state.LastTask(), state.Tokens(), warning)
			}
			_, err = staged.Install(nil, func(string) error { return nil })
			must(t, err)
			if admin, metrics := readFile(target, datadir.AdminToken), readFile(target, datadir.MetricsToken); admin != tc.adminToken || metrics != "old" {
				t.Errorf("got admin token %q and metrics token %q, want %q and the backup's", admin, metrics, tc.adminToken)
			}
		})
	}
}

func TestCarryOverKeepsAnUpToDateJournal(t *testing.T) {
	empty := newInstallation(t)
	empty.journal = memory.New()
	for _, in := range []*installation{newInstallation(t), empty} {
		staged := stage(t, in.source(), t.TempDir())
		before := readFile(staged.Dir, JournalName)
		warning, err := staged.CarryOver(t.Context(), in.config, []byte(before))
		if err != nil || warning != "" || readFile(staged.Dir, JournalName) != before {
			t.Errorf("a journal of %d records was rewritten, or gave %q, %v", staged.LastSeq, warning, err)
		}
	}
}

func TestInstall(t *testing.T) {
	in := newInstallation(t)
	writeFile(t, in.data, datadir.ModelUsage, "backup")
	for _, failure := range []error{nil, errors.New("injected")} {
		target := t.TempDir()
		writeFile(t, target, datadir.ModelUsage, "current")
		writeFile(t, target, "journal.db", "current")
		writeFile(t, target, ".restore-1/file", "leftover")
		staged := stage(t, in.source(), target)
		must(t, staged.CheckMovable())
		kept, err := staged.Install([]string{"journal.db"}, func(string) error { return failure })
		if !errors.Is(err, failure) || (CheckFinished(target) == nil) != (failure == nil) {
			t.Errorf("after %v, Install returned %v and CheckFinished %v", failure, err, CheckFinished(target))
		}
		got := []string{readFile(target, datadir.ModelUsage), readFile(kept, datadir.ModelUsage), readFile(kept, "journal.db"), readFile(target, ".restore-1/file")}
		if want := []string{"backup", "current", "current", ""}; !slices.Equal(got, want) {
			t.Errorf("got files %q, want %q", got, want)
		}
	}
}

func TestRootRestoresForTheDirectorysOwner(t *testing.T) {
	target := t.TempDir()
	owner := os.Geteuid()
	if owner == 0 && os.Chown(target, 1, 1) == nil {
		owner = 1
	}
	must(t, stage(t, newInstallation(t).source(), target).Audit("a.tar.gz", audit.Options{}))
	logs, _ := filepath.Glob(filepath.Join(target, auditDir, "[^.]*.jsonl"))
	if len(logs) != 1 || !strings.Contains(readFile("", logs[0]), "a.tar.gz") {
		t.Fatalf("the audit logs %v do not record the restore", logs)
	}
	info, err := os.Stat(logs[0])
	must(t, err)
	if got := info.Sys().(*syscall.Stat_t).Uid; int(got) != owner {
		t.Errorf("the audit log belongs to user %d, want %d", got, owner)
	}
}

func TestSetAside(t *testing.T) {
	dir, aside := t.TempDir(), t.TempDir()
	want := map[string]string{"1.1.0/f": dir, "1.2.0/f": aside, "2.1.0/f": aside, "3.1.0/f": aside, "1.x/f": aside}
	for name := range want {
		writeFile(t, dir, name, "x")
	}
	must(t, stage(t, newInstallation(t).source(), t.TempDir()).SetAside(dir, aside))
	for name, parent := range want {
		if readFile(parent, name) == "" {
			t.Errorf("%s is not in %s", name, parent)
		}
	}
}

func TestStageRejectsBadArchives(t *testing.T) {
	archive := func(namesAndContents ...string) string {
		var b bytes.Buffer
		zipped := gzip.NewWriter(&b)
		w := writer{tar: tar.NewWriter(zipped)}
		for entry := range slices.Chunk(namesAndContents, 2) {
			must(t, w.addBytes(entry[0], []byte(entry[1])))
		}
		must(t, errors.Join(w.tar.Close(), zipped.Close()))
		return b.String()
	}
	const manifest = `{"format":1}`
	noJournal := archive(manifestName, manifest)
	for name, tc := range map[string]struct{ content, want string }{
		"not gzip":        {"text", "not an archive of gpupool backup"},
		"no manifest":     {archive("other.json", manifest), "not an archive of gpupool backup"},
		"newer format":    {archive(manifestName, `{"format":2}`), "has format 2"},
		"foreign entry":   {archive(manifestName, manifest, "nvidia/x", ""), `contains "nvidia/x"`},
		"duplicate entry": {archive(manifestName, manifest, JournalName, "", JournalName, ""), "restored: open "},
		"truncated":       {noJournal[:len(noJournal)-4], "cut short"},
		"no journal":      {noJournal, JournalName},
		"bad journal":     {archive(manifestName, manifest, JournalName, "text"), "recover from the journal"},
	} {
		t.Run(name, func(t *testing.T) {
			data := t.TempDir()
			_, err := Stage(t.Context(), writeFile(t, t.TempDir(), "backup", tc.content), data, engine.Config{})
			wantError(t, err, tc.want)
			if left, _ := os.ReadDir(data); len(left) > 0 {
				t.Errorf("the data directory now contains %v", left)
			}
		})
	}
}

func TestWriteReportsFailures(t *testing.T) {
	source := newInstallation(t).source()
	source.Journal = func(context.Context) ([]byte, error) { return nil, errors.New("injected") }
	_, err := Write(t.Context(), io.Discard, source)
	wantError(t, err, "injected")
	source.Secrets.Dir = filepath.Join(source.DataDir, "missing", secretsDir)
	_, err = Write(t.Context(), io.Discard, source)
	wantError(t, err, "cannot use the data directory")
}

func TestSocket(t *testing.T) {
	in := newInstallation(t)
	if _, err := RequestExport(t.Context(), in.data); !errors.Is(err, ErrNoServer) {
		t.Errorf("without a server, got %v", err)
	}
	must(t, in.writer.Snapshot(t.Context()))
	in.submit()
	var flushed atomic.Bool
	must(t, Serve(t.Context(), in.data, in.journal, func() { flushed.Store(true) }))
	export, err := RequestExport(t.Context(), in.data)
	must(t, err)
	var m Manifest
	_, err = replay(t.Context(), in.config, export, &m)
	if err != nil || m.Tasks != 3 || m.LastSeq != in.writer.Last() || !flushed.Load() {
		t.Errorf("got %+v, %v; flushed: %v", m, err, flushed.Load())
	}
}
