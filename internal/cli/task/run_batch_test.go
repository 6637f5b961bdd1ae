package task

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/cli/cmdenv"
)

func TestScriptsOf(t *testing.T) {
	dir := t.TempDir()
	for name, content := range map[string]string{"train.py": "print(1)", "job": "#!/bin/sh\n", "data.csv": "1,2", "my job.sh": "true"} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for _, x := range []struct{ command, want []string }{
		{[]string{"python3", "-u", "train.py", "data.csv", "missing.py", "."}, []string{"train.py"}},
		{[]string{"./job", "my job.sh"}, []string{"./job", "my job.sh"}},
		{[]string{"job"}, nil},
		{[]string{"bash", "-lc", "python 'train.py'&&./job; python train.py"}, []string{"train.py", "./job"}},
	} {
		var got []string
		for _, script := range scriptDigests(x.command, dir) {
			got = append(got, script.Path)
		}
		if !slices.Equal(got, x.want) {
			t.Errorf("%q names the scripts %q, want %q", x.command, got, x.want)
		}
	}
}

func TestPastTime(t *testing.T) {
	now := time.Date(2026, 12, 3, 10, 30, 0, 0, time.UTC)
	for text, want := range map[string]string{
		"2h": "2026-12-03 08:30:00", "3d ago": "2026-11-30 10:30:00", "9:00": "2026-12-03 09:00:00", "22:00": "2026-12-02 22:00:00",
		"today": "2026-12-03 00:00:00", "Yesterday": "2026-12-02 00:00:00", "2026-11-01": "2026-11-01 00:00:00", "2026-11-01T08:00:00Z": "2026-11-01 08:00:00",
	} {
		if got, err := cmdenv.ParsePastTime(text, now); err != nil || got.Format(time.DateTime) != want {
			t.Errorf("%q gives %v, %v; want %s", text, got, err, want)
		}
	}
	for _, text := range []string{"", "tomorrow 9:00", "-2h", "whenever"} {
		if got, err := cmdenv.ParsePastTime(text, now); err == nil {
			t.Errorf("%q gives %v, want an error", text, got)
		}
	}
}
