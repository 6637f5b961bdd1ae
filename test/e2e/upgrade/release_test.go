package upgrade

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// releasesDir has a directory for each release, named after its commit. Its README describes them.
const releasesDir = "../../../testdata/releases"

// release is a line of internal/version/releases.txt.
type release struct{ number, commit string }

// releases returns every release, oldest first.
func releases(t *testing.T) (all []release) {
	t.Helper()
	table := string(orFatal(os.ReadFile("../../../internal/version/releases.txt"))(t))
	for _, line := range regexp.MustCompile(`(?m)^([\d.]+) +(\w+) +\d+$`).FindAllStringSubmatch(table, -1) {
		all = append(all, release{line[1], line[2]})
	}
	if len(all) == 0 {
		t.Fatalf("no release in:\n%s", table)
	}
	return all
}

// lastRelease returns the release whose interface and running work this tree must keep.
func lastRelease(t *testing.T) release {
	t.Helper()
	all := releases(t)
	return all[len(all)-1]
}

// file returns the path of one of the release's recordings.
func (r release) file(name string) string { return filepath.Join(releasesDir, r.commit, name) }

// eachRelease runs a parallel subtest for every release.
func eachRelease(t *testing.T, test func(t *testing.T, commit string)) {
	t.Helper()
	for _, r := range releases(t) {
		t.Run(r.number, func(t *testing.T) {
			t.Parallel()
			test(t, r.commit)
		})
	}
}

// buildRelease builds a release from the git history. It returns the source tree and the binary.
func buildRelease(t *testing.T, commit string) (tree, exe string) {
	t.Helper()
	hosttest.RequirePrograms(t, "git", "tar")
	if exec.Command("git", "cat-file", "-e", commit+"^{commit}").Run() != nil {
		hosttest.SkipOptional(t, "the git history with the earlier releases (a tarball or a shallow clone lacks it)")
	}
	tree = t.TempDir()
	archive, exe := filepath.Join(tree, "source.tar"), filepath.Join(tree, "gpupool")
	runIn(t, "../../..", "git", "archive", "-o", archive, commit)
	runIn(t, tree, "tar", "-xf", archive)
	// Optimising would nearly double the build's time. The libraries keep the default, with which they are already cached.
	runIn(t, tree, "go", "build", "-buildvcs=false", "-gcflags", "./...=-N -l -dwarf=false", "-ldflags", "-s -w", "-o", exe, "./cmd/gpupool")
	return tree, exe
}

// runIn runs a command in a directory and returns its standard output.
func runIn(t testing.TB, dir string, command ...string) []byte {
	t.Helper()
	cmd := exec.Command(command[0], command[1:]...)
	cmd.Dir = dir
	return []byte(harness.Run(cmd).OK(t))
}

func orFatal[T any](x T, err error) func(testing.TB) T {
	return func(t testing.TB) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return x
	}
}

// installation is a data directory and the server over it, of any release. It speaks plain HTTP and
// JSON, as a program written against that release would.
type installation struct {
	*harness.Server
	exe, url string
}

// newInstallation serves four fake GPUs from dir/data. At the end of the test it kills the server
// and every task.
func newInstallation(t *testing.T, dir string, flags ...string) *installation {
	t.Helper()
	return &installation{Server: &harness.Server{T: t, Data: filepath.Join(dir, "data"), GPUs: "1x4xH100-80GB", Flags: flags, CreatesAccounts: true}}
}

// serve starts a binary as the server and waits until it answers.
func (in *installation) serve(exe string) {
	in.T.Helper()
	in.exe, in.Wrapper = exe, []string{"sh", "-c", `shift; exec "$0" "$@"`, exe} // replaces the binary
	if os.Geteuid() != 0 {
		in.trustTenants()
	}
	before := len(in.Log.String())
	in.Start()
	harness.Until(in.T.Context(), in.T, "the server has started", func() bool {
		output := in.Log.String()[before:]
		if strings.Contains("\n"+output, "\ngpupool: ") && !strings.Contains(output, "gpupool: warning") {
			in.T.Fatalf("the server refused to start:\n%s", output)
		}
		_, rest, _ := strings.Cut(output, "http://")
		if address := strings.Fields(rest); len(address) > 1 && strings.Contains(output, "\n  try ") {
			in.url = "http://" + strings.TrimRight(address[0], ",;")
			return true
		}
		return false
	})
	harness.Until(in.T.Context(), in.T, "the server knows its GPUs", func() bool {
		status, body := in.request(in.Token(), "GET /v1/gpus", "")
		return status == http.StatusOK && strings.Contains(body, "H100")
	})
}

// trustTenants takes the changelog's upgrade step for a server that is not root.
func (in *installation) trustTenants() {
	i := slices.Index(in.Flags, "--config")
	if i < 0 {
		in.Flags = slices.Concat(in.Flags, harness.TrustTenants(in.T))
		return
	}
	key := "default_user: " + harness.OwnUser()
	text := string(orFatal(os.ReadFile(in.Flags[i+1]))(in.T))
	if !strings.Contains(text, key) {
		text = strings.NewReplacer(`default_user: ""`, key, "process: {", "process: {"+key+", ").Replace(text)
	}
	in.Flags = slices.Clone(in.Flags)
	in.Flags[i+1] = filepath.Join(in.T.TempDir(), "config.yaml")
	harness.Must(in.T, os.WriteFile(in.Flags[i+1], []byte(text), 0o600))
}

// request calls a route such as "GET /v1/tasks".
func (in *installation) request(token, route, body string) (status int, answer string) {
	in.T.Helper()
	method, path, _ := strings.Cut(route, " ")
	r := orFatal(http.NewRequest(method, in.url+path, strings.NewReader(body)))(in.T)
	r.Header.Set("Authorization", "Bearer "+token)
	r.Header.Set("Content-Type", "application/json")
	resp, err := http.DefaultClient.Do(r)
	harness.Must(in.T, err)
	defer resp.Body.Close()
	return resp.StatusCode, string(orFatal(io.ReadAll(resp.Body))(in.T))
}

// call makes a request as the admin that must succeed, and returns a field of the answer.
func (in *installation) call(route, body, field string) string {
	in.T.Helper()
	var status int
	var answer string
	harness.Until(in.T.Context(), in.T, "there is a leader", func() bool {
		status, answer = in.request(in.Token(), route, body)
		return status != http.StatusServiceUnavailable
	})
	if status >= http.StatusMultipleChoices {
		in.T.Fatalf("%s %s: %d %s", route, body, status, answer)
	}
	if field == "" {
		return answer
	}
	return leaves(in.T, answer)["."+field]
}

// submit submits a shell script for tenant ann, with more fields in JSON, and returns the task's ID.
func (in *installation) submit(script, fields string) string {
	in.T.Helper()
	return in.call("POST /v1/tasks", fmt.Sprintf(`{"tenant":"ann","ttl":"none","command":["sh","-c",%q],%s}`, script, fields), "id")
}

func (in *installation) waitState(id, state string) {
	in.T.Helper()
	harness.Until(in.T.Context(), in.T, "task "+id+" is "+state, func() bool { return in.call("GET /v1/tasks/"+id, "", "state") == state })
}

func (in *installation) waitLog(id, text string) {
	in.T.Helper()
	harness.Until(in.T.Context(), in.T, fmt.Sprintf("%q is in the log of task %s", text, id), func() bool {
		_, log := in.request(in.Token(), "GET /v1/tasks/"+id+"/logs", "")
		return strings.Contains(log, text)
	})
}

// command runs the server's own binary as a client, in the directory above the data.
func (in *installation) command(args ...string) (stdout string, err error) {
	var stderr bytes.Buffer
	cmd := exec.Command(in.exe, args...)
	cmd.Dir, cmd.Stderr = filepath.Dir(in.Data), &stderr
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + cmd.Dir, "GPUPOOL_DATA=" + in.Data}
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("gpupool %s: %w: %s", strings.Join(args, " "), err, &stderr)
	}
	return string(out), err
}

// leaves flattens JSON documents into their values by path, such as .items[7].state. An element of
// an array is named by its ID or name where it has one, else by its index.
func leaves(t testing.TB, documents string) map[string]string {
	t.Helper()
	out := map[string]string{}
	var walk func(path string, v any)
	walk = func(path string, v any) {
		switch v := v.(type) {
		case map[string]any:
			for key, x := range v {
				walk(path+"."+key, x)
			}
		case []any:
			for i, x := range v {
				var name any = i
				if fields, is := x.(map[string]any); is && fields["id"] != nil {
					name = fields["id"]
				} else if is && fields["name"] != nil {
					name = fields["name"]
				}
				walk(fmt.Sprintf("%s[%v]", path, name), x)
			}
		default:
			out[path] = fmt.Sprint(v)
		}
	}
	d := json.NewDecoder(strings.NewReader(documents))
	d.UseNumber()
	for {
		var v any
		if err := d.Decode(&v); errors.Is(err, io.EOF) {
			return out
		} else if err != nil {
			t.Fatalf("not JSON: %v\n%.500s", err, documents)
		}
		walk("", v)
	}
}
