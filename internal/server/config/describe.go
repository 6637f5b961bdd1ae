package config

import (
	"encoding/json"
	"fmt"
	"reflect"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/engine"
)

// This file generates config.example.yaml and the JSON Schema from the struct tags of Config:
//
//   - doc describes the key, default gives its default, and enum lists its allowed values.
//   - example is a value to show, commented out, for a list or a map.
//   - none marks a duration that also accepts the word "none".

// walk visits the fields of the struct that section points to, in pre-order. It does not descend into lists.
func walk(section any, prefix string, visit func(path string, f reflect.StructField, v reflect.Value) error) error {
	for f, v := range reflect.ValueOf(section).Elem().Fields() {
		if yamlKey(f) == "-" {
			continue
		}
		path := prefix + yamlKey(f)
		if err := visit(path, f, v); err != nil {
			return err
		}
		if f.Type.Kind() == reflect.Struct {
			if err := walk(v.Addr().Interface(), path+".", visit); err != nil {
				return err
			}
		}
	}
	return nil
}

func yamlKey(f reflect.StructField) string {
	name, _, _ := strings.Cut(f.Tag.Get("yaml"), ",")
	return name
}

// Example returns config.example.yaml, which documents every key and its default.
func Example() string {
	const header = `# gpupool's configuration: every key with its default. An empty file is equivalent to this one.
# Check a file with: gpupool config FILE. Generated from internal/server/config (go test ./internal/server/config -update).
`
	return header + describeKeys("", nil)
}

// Choice is the value of a key in a new file, as YAML, and the reason for it.
type Choice struct{ Value, Why string }

// Template returns a file that sets only the chosen keys, by their paths. It shows the other keys as comments, so that
// a later release can change their defaults.
func Template(choices map[string]Choice) string {
	const header = `# gpupool's configuration. A key that is commented out has its default, which an upgrade may change.
# Check this file with: gpupool config FILE. gpupool config prints the keys and defaults of the installed release.
`
	return header + describeKeys("# ", choices)
}

// describeKeys documents every key. defaultPrefix goes before each that has its default value.
func describeKeys(defaultPrefix string, choices map[string]Choice) string {
	var b strings.Builder
	c := Default()
	_ = walk(&c, "", func(path string, f reflect.StructField, v reflect.Value) error {
		indent := strings.Repeat("  ", strings.Count(path, "."))
		doc := f.Tag.Get("doc")
		if choice, chosen := choices[path]; chosen {
			for line := range strings.Lines(doc + "\n" + choice.Why + "\n") {
				b.WriteString(indent + "# " + line)
			}
			fmt.Fprintf(&b, "%s%s: %s\n", indent, yamlKey(f), choice.Value)
			return nil
		}
		switch f.Type.Kind() {
		case reflect.Struct:
			gap := ""
			if indent == "" { // between sections
				gap = "\n"
			}
			fmt.Fprintf(&b, "%s%s# %s\n%s%s:\n", gap, indent, doc, indent, yamlKey(f))
		case reflect.Map, reflect.Slice:
			if f.Type.Elem().Kind() == reflect.String || f.Tag.Get("example") != "" {
				fmt.Fprintf(&b, "%s# %s\n%s# %s: %s\n", indent, doc, indent, yamlKey(f), f.Tag.Get("example"))
				break
			}
			fmt.Fprintf(&b, "\n# %s\n%s",
				doc, map[string]string{"pools": examplePool, "models": exampleModel, "tenants": exampleTenant, "teams": exampleTeam}[path])
		default:
			fmt.Fprintf(&b, "%s# %s\n%s%s: %s\n", indent, doc, indent+defaultPrefix, yamlKey(f), formatScalar(v))
		}
		return nil
	})
	return b.String()
}

const examplePool = `# pools:
#   - name: ` + DefaultPool + `
#     hosts: ["*"]   # name patterns
#     mode: dynamic  # or static: whole, exclusive GPUs; or shadow: static, but reports what dynamic would do
#     # These default to the values in the queue section.
#     ttl: none
#     priority_weight: 0.7
#     capacity: 1000
#     back_pressure_at: 80%
#     ask_for_more_at: 10
#     preempt_lower_priority: false
#     # These exist only per pool.
#     borrow_from: [other]  # pools whose idle GPUs it may borrow while more than ask_for_more_at tasks are queued
#     lend_gpus: 0          # most GPUs lent to other pools; 0 = all idle ones
#     reserve_gpus: 1       # GPUs that training leaves free for inference and interactive tasks
#     requeue_by_default: false  # whether tasks borrow idle GPUs, and restart to return them, without --requeue
#     trust: false          # whether different tenants' light tasks may share a GPU without MIG (docs/nvidia.md)
#     time_limits:          # each limit comes from its first match (docs/scheduling.md)
#       - {tenants: ["@students"], kind: A100, max_run: 8h}  # @ marks a Unix group
#       - {class: training, max_run: 72h, default_run: 4h, max_idle: 30m}
#     default_kind: "4090"  # the only kind of GPU for tasks that name none (docs/lab.md); unset, they get any
`

const exampleModel = `# models:
#   - name: chat
#     source: Qwen/Qwen3-8B  # gpupool downloads it and chooses the command
#   - name: qwen-7b
#     engine: vllm       # or sglang, llama.cpp; command for any other server with a health endpoint
#     command: [vllm, serve, Qwen/Qwen2.5-7B-Instruct, --port, $PORT]
#     gpus: 20GiB        # as for a task: also 1/7, 3g.40gb, 2
#     # The rest is optional.
#     aliases: [gpt-4o-mini]
#     pinned: false      # keep it awake
#     copies: 1          # most replicas that are awake at once
#     min_copies: 0      # replicas that are always awake
#     unloads: [image]   # models that leave the GPUs before it starts
#     fp8: false         # quantise the weights as they load; it changes outputs
#     parallel: 0        # concurrent requests per replica; 0 = no limit
#     tenants: [ann]     # tenants that may use it; default: all
#     pool: default      # default: the first pool
#     node_selector: {karpenter.sh/capacity-type: on-demand}  # on Kubernetes
#     image: registry.example/vllm-gpupool  # container image of its engine (docs/models.md)
#     env: [VLLM_LOGGING_LEVEL=WARNING]
#     secrets: [HF_TOKEN]  # secrets of the tenant "models", set as environment variables
#     health: /health    # path that returns 200 once it is ready; default: the engine's own
#     first_token: 10s   # TTFT SLO
#     next_token: 100ms  # inter-token latency SLO
#     ttl: 10m           # stop its engines after this long without requests
#     start_timeout: 30m # for an engine to become ready
#     wait_timeout: 5m   # for a request to get an engine
#     stall_timeout: 1m  # restart an engine that makes no progress; or none
#     user: llm          # Unix user of its engines; default: process.users.models
#     dir: /srv/llm      # their working directory
#     stop_command: [docker, stop, qwen]
#     volumes: ["/models:ro"]  # with an image
#     network: bridge          # with an image
#     unlisted: false    # leave it out of /v1/models
#     context_length: 32768    # to list there
#     upstream_name: qwen      # the model name to send to the engine
#     kind: chat               # what a new revision must answer
#     strip_params: [top_k]    # these four rewrite requests (docs/model-api.md)
#     default_params: {top_p: 0.9}
#     set_params: {temperature: 0.7}
#     presets: {gpt-4o-mini: {max_tokens: 512}}
#   - name: qwen-7b-sql  # a LoRA adapter, which has no command of its own
#     base: qwen-7b      # the model whose engines load it
#     adapter: /models/sql-lora
#   - name: cloud      # a remote model, which takes no GPU (docs/remote-models.md)
#     url: https://api.example.com/v1
#     upstream_name: frontier  # its name there
#     secrets: [PROVIDER_KEY]  # its key
#     tenants: [vision]        # whose prompts may leave; "*" means all
#   - name: assistant    # a selector, for which other models answer (docs/selectors.md)
#     targets: [qwen-7b] # best first
#     patience: 5s       # the extra wait that a better target is worth; or none
#     split: {qwen-7b-sql: 5}  # goes first for this percentage of the conversations
`

func formatScalar(v reflect.Value) string {
	if s, ok := reflect.TypeAssert[fmt.Stringer](v); ok {
		return s.String()
	}
	if v.Kind() == reflect.String {
		return strconv.Quote(v.String())
	}
	return fmt.Sprint(v.Interface())
}

// Schema is the JSON Schema (2020-12) of the file, for editors.
func Schema() ([]byte, error) {
	s := structSchema(reflect.TypeFor[Config]())
	s["$schema"] = "https://json-schema.org/draft/2020-12/schema"
	s["title"] = "gpupool configuration"
	return json.MarshalIndent(s, "", "  ")
}

func structSchema(t reflect.Type) map[string]any {
	props := map[string]any{}
	for f := range t.Fields() {
		if yamlKey(f) == "-" { // Only the API has this field.
			continue
		}
		p := typeSchema(f.Type)
		p["description"] = f.Tag.Get("doc")
		if d, ok := f.Tag.Lookup("default"); ok {
			p["default"] = d
			if n, err := strconv.ParseFloat(d, 64); err == nil && p["type"] != "string" {
				p["default"] = n
			}
			if p["type"] == "boolean" {
				p["default"] = d == "true"
			}
		}
		if _, ok := f.Tag.Lookup("none"); ok || f.Type == reflect.TypeFor[PoolTTL]() {
			p["pattern"] = durationPattern + "|^none$"
		}
		if e := f.Tag.Get("enum"); e != "" {
			p["enum"] = strings.Split(e, ",")
		}
		if t == reflect.TypeFor[apitype.ModelSpec]() && f.Name == "Engine" {
			p["enum"] = engine.Names()
		}
		props[yamlKey(f)] = p
	}
	return map[string]any{"type": "object", "properties": props, "additionalProperties": false}
}

// durationPattern matches numbers with units, such as 1h30m, and Slurm's form [DAYS-]HH:MM:SS.
const durationPattern = `^([0-9.]+ ?[A-Za-zµ]+ ?)+$|^([0-9]+-)?[0-9]+:[0-9]{2}:[0-9]{2}$`

func typeSchema(t reflect.Type) map[string]any {
	switch t {
	case reflect.TypeFor[Duration]():
		return map[string]any{"type": "string", "pattern": durationPattern}
	case reflect.TypeFor[IdleTimeouts]():
		return map[string]any{"oneOf": []any{typeSchema(reflect.TypeFor[Duration]()), structSchema(t)}}
	case reflect.TypeFor[Percent]():
		return map[string]any{"type": "string", "pattern": `^[0-9.]+%$`}
	case reflect.TypeFor[Size]():
		return map[string]any{"type": "string", "pattern": `^[0-9.]+ ?([KMGTkmgt]i?[Bb]?|B)$`}
	}
	switch t.Kind() {
	case reflect.Pointer:
		return typeSchema(t.Elem())
	case reflect.Struct:
		return structSchema(t)
	case reflect.Map:
		return map[string]any{"type": "object", "additionalProperties": typeSchema(t.Elem())}
	case reflect.Slice:
		return map[string]any{"type": "array", "items": typeSchema(t.Elem())}
	case reflect.Interface:
		return map[string]any{}
	case reflect.Int:
		return map[string]any{"type": "integer"}
	case reflect.Bool:
		return map[string]any{"type": "boolean"}
	case reflect.Float64:
		return map[string]any{"type": "number"}
	}
	return map[string]any{"type": "string"}
}
