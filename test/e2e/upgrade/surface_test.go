package upgrade

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/spf13/pflag"

	"github.com/gpupool/gpupool/test/harness"
)

// A release's surface is every name that a program can depend on, one on each line of surface.txt.

// TestSurface fails when anything of a release's surface has disappeared. Add names; never rename or
// remove one. internal/cli/*/aliases.go and internal/server/api/aliases.go keep the old ones working.
func TestSurface(t *testing.T) {
	t.Parallel()
	now := currentSurfaces{byCommands: map[string][]string{}}
	eachRelease(t, func(t *testing.T, commit string) {
		promised := readSurface(t, commit)
		if os.Geteuid() != 0 { // Only a server that is root runs a task as a user, and then names that user.
			promised = slices.DeleteFunc(promised, func(name string) bool { return strings.HasPrefix(name, "json ") && strings.HasSuffix(name, ".user") })
		}
		commands := slices.DeleteFunc(strings.Split(jsonCommands, "\n"), func(command string) bool {
			return !slices.ContainsFunc(promised, func(name string) bool { return strings.HasPrefix(name, "json "+command+": ") })
		})
		for _, name := range missing(promised, now.with(t, commands)) {
			t.Errorf("release %s has this, and it is gone: %s", commit, name)
		}
		counts := map[string]int{}
		for _, name := range promised {
			counts[strings.Fields(name)[0]]++
		}
		t.Log(counts)
	})
}

// currentSurfaces collects this tree's surface once for each list of commands. Releases with other lists cannot share a
// server, because each command sees what the earlier ones have changed.
type currentSurfaces struct {
	mu         sync.Mutex
	byCommands map[string][]string
}

func (c *currentSurfaces) with(t *testing.T, commands []string) []string {
	t.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	key := strings.Join(commands, "\n")
	if c.byCommands[key] == nil {
		in := newInstallation(t, t.TempDir())
		in.serve(harness.Binary(t))
		wanted := func(command string) bool { return slices.Contains(commands, command) }
		c.byCommands[key] = slices.Concat(commandSurface(commandTree(), "gpupool", true), in.servedSurface("../../.."), in.jsonSurface(wanted))
	}
	return slices.Clone(c.byCommands[key])
}

// TestSurfaceNoticesRemovedFlag is the mutation test of TestSurface.
func TestSurfaceNoticesRemovedFlag(t *testing.T) {
	eachRelease(t, func(t *testing.T, commit string) {
		root := commandTree()
		ps, _, err := root.Find([]string{"ps"})
		if err != nil {
			t.Fatal(err)
		}
		flags := ps.LocalFlags()
		ps.ResetFlags()
		flags.VisitAll(func(f *pflag.Flag) {
			if f.Name != "state" {
				ps.Flags().AddFlag(f)
			}
		})
		promised := slices.DeleteFunc(readSurface(t, commit), func(name string) bool { return !strings.HasPrefix(name, "flag gpupool ps ") })
		if gone := missing(promised, commandSurface(root, "gpupool", true)); !slices.Equal(gone, []string{"flag gpupool ps --state"}) {
			t.Errorf("without ps --state, these are reported: %q", gone)
		}
	})
}

func readSurface(t *testing.T, commit string) []string {
	t.Helper()
	return strings.Split(strings.TrimSpace(string(orFatal(os.ReadFile(filepath.Join(releasesDir, commit, "surface.txt")))(t))), "\n")
}

func missing(promised, now []string) []string {
	slices.Sort(now)
	return slices.DeleteFunc(slices.Clone(promised), func(name string) bool {
		_, found := slices.BinarySearch(now, name)
		return found
	})
}

// servedSurface lists routes and their fields, configuration keys, metrics and Prometheus rules. The
// files that it reads from a source tree are generated, and other tests keep them current.
func (in *installation) servedSurface(tree string) []string {
	t := in.T
	read := func(file string) string { return string(orFatal(os.ReadFile(filepath.Join(tree, file)))(t)) }
	var api struct {
		Paths      map[string]map[string]operation
		Components struct{ Schemas map[string]*schema }
	}
	var config schema
	if err := json.Unmarshal([]byte(in.call("GET /openapi.json", "", "")), &api); err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal([]byte(read("docs/config.schema.json")), &config); err != nil {
		t.Fatal(err)
	}
	names := config.surface("config ")
	for path, methods := range api.Paths {
		for method, op := range methods {
			names = append(names, op.surface(strings.ToUpper(method)+" "+path)...)
		}
	}
	for name, s := range api.Components.Schemas {
		names = append(names, s.surface("field "+name)...)
	}
	for _, m := range regexp.MustCompile("(?m)^\\| `(gpupool_\\w+)` \\| (\\w+) \\|([^|]*)").FindAllStringSubmatch(read("docs/metrics.md"), -1) {
		names = append(names, "metric "+m[1]+" "+m[2])
		for _, label := range regexp.MustCompile(`\w+`).FindAllString(m[3], -1) {
			names = append(names, "label "+m[1]+" "+label)
		}
	}
	rules, err := in.command("config", "--rules")
	if err != nil {
		rules = orFatal(in.command("config", "rules"))(t)
	}
	for _, m := range regexp.MustCompile(`- (?:alert|record): (\S+)`).FindAllStringSubmatch(rules, -1) {
		names = append(names, "rule "+m[1])
	}
	return names
}

// schema is the part of JSON Schema that names things.
type schema struct {
	Ref        string `json:"$ref"`
	Type       any
	Enum       []any
	Items      *schema
	Properties map[string]*schema
}

func (s *schema) surface(path string) (names []string) {
	if s == nil {
		return nil
	}
	types, several := s.Type.([]any)
	if !several {
		types = []any{s.Type}
	}
	for _, kind := range append(types, strings.TrimPrefix(s.Ref, "#/components/schemas/")) {
		if kind != nil && kind != "null" && kind != "" {
			names = append(names, fmt.Sprint(path, ": ", kind))
		}
	}
	for _, value := range s.Enum {
		names = append(names, fmt.Sprint(path, " = ", value))
	}
	for key, property := range s.Properties {
		names = append(names, property.surface(path+"."+key)...)
	}
	return append(names, s.Items.surface(path+"[]")...)
}

type (
	operation struct {
		OperationID string
		Parameters  []struct {
			Name, In string
			Schema   *schema
		}
		RequestBody message
		Responses   map[string]message
	}
	message struct {
		Content map[string]struct{ Schema *schema }
	}
)

func (op operation) surface(route string) []string {
	names := []string{"route " + route + " " + op.OperationID}
	for _, p := range op.Parameters {
		names = append(names, p.Schema.surface("parameter "+route+" "+p.In+" "+p.Name)...)
	}
	for _, c := range op.RequestBody.Content {
		names = append(names, c.Schema.surface("body "+route+" request")...)
	}
	for status, m := range op.Responses {
		if strings.HasPrefix(status, "2") {
			for _, c := range m.Content {
				names = append(names, c.Schema.surface("body "+route+" "+status)...)
			}
		}
	}
	return names
}

// jsonCommands are run in this order with -o json. A release's surface has the keys of those that
// it knows. The server is stopped before the commands of journal.
const jsonCommands = `version
tenants create ann
tenants set ann --limit 4
tenants token ann
tenants
tokens create --role viewer --name dashboard
tokens list
tokens
submit --tenant ann --hold --name held --gpus 1/7 -- true
run -d --tenant ann --hold --name held --gpus 1/7 -- true
get 1
explain 1
show 1
task set 1 --priority high
ps -a
lease acquire --tenant ann --gpus 1 --lease-ttl 1h
lease renew 2 --epoch 1
lease list
lease
gpus cordon 3 --reason fan
gpus
gpus uncordon 3
tokens rotate admin
hosts
pools set default --mode shadow
rollout start --pools default --to shadow
rollout status
rollout stop
pools
pools shadow
report --price 2
audit export
audit
cancel 1
config check config.yaml
config config.yaml
service status
simulate --trace trace.csv --hosts 1x8xH100-80GB
lab simulate --trace trace.csv --hosts 1x8xH100-80GB
plan trace.csv
lab plan trace.csv
bench mig --gpus 8 --seeds 1 --requests 100 --loads 0.7
lab bench mig --gpus 8 --seeds 1 --requests 100 --loads 0.7
bench simulate --tasks 20 --clusters 1 --hosts 1x8xH100-80GB
loadtest --tenant ann --clients 1 --queries 5 --duration 1ms
journal verify
journal export copy.journal
journal compact
journal`

// jsonSurface runs the wanted commands and lists the keys of their output.
func (in *installation) jsonSurface(wanted func(command string) bool) (names []string) {
	t := in.T
	for name, text := range map[string]string{"config.yaml": "pools:\n  - name: default\n", "trace.csv": "submit_s,duration_s,gpus,fraction\n0,60,1,\n5,60,0,0.3\n"} {
		if err := os.WriteFile(filepath.Join(filepath.Dir(in.Data), name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	index := regexp.MustCompile(`\[[^]]*\]`)
	for command := range strings.SplitSeq(jsonCommands, "\n") {
		switch command {
		case "pools":
			in.call("PUT /v1/pools/default/mode", `{"mode":"shadow"}`, "")
		case "journal verify":
			in.StopWith(syscall.SIGTERM)
		}
		if !wanted(command) {
			continue
		}
		out, err := in.command(append([]string{"-o", "json"}, strings.Fields(command)...)...)
		if err != nil || !strings.HasPrefix(out, "{") && !strings.HasPrefix(out, "[") {
			t.Logf("%s printed no JSON: %v", command, err)
			continue
		}
		for path := range leaves(t, out) {
			if !timingDependent.MatchString(path) {
				names = append(names, "json "+command+": "+index.ReplaceAllString(path, "[]"))
			}
		}
	}
	return names
}

// timingDependent matches keys that are present only at times. The API's fields cover them.
var timingDependent = regexp.MustCompile(`\.(use|usage|last_used|took_ms|forecast)\b`)
