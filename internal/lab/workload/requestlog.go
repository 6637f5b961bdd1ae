package workload

import (
	"cmp"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/input"
	"github.com/gpupool/gpupool/internal/lab/stats"
	"github.com/gpupool/gpupool/internal/lazyregexp"
)

// requestColumns has one line per column of a request log: the canonical name, then its aliases in gpupool's own log,
// LiteLLM's spend log, llama-swap's activity and the public traces.
const requestColumns = `time at request_time starttime start_time timestamp created_at datetime gmt_create timestamp_ms time_ms date
model model_name checkpoint_model_version_id model_id
prompt_tokens input_tokens input_length request_tokens contexttokens tokens_in
completion_tokens output_tokens output_length response_tokens generatedtokens tokens_out
status resp_status_code status_code
id request_id
model_group
cache_hit
custom_llm_provider
api_base
duration_ms
hash_ids
chat_id`

var (
	// answered matches the status of a request that was served.
	answered = lazyregexp.New(`(?i)^(ok|succe|complete|finish|done|2\d\d)`)

	// remote matches LiteLLM's prefixes for cloud providers, their hosts, and models whose weights are not published.
	remote = lazyregexp.New(`^(anthropic|azure|bedrock|sagemaker|vertex_ai|gemini|cohere|mistral|codestral|groq|deepseek|xai|openrouter|together_ai|fireworks_ai|perplexity|cerebras|sambanova|deepinfra|replicate|databricks|watsonx|voyage|dashscope|moonshot|nebius|novita|cloudflare|ai21|github)(_\w+)?/|` +
		`^https://[^/]*(openai\.com|anthropic\.com|openrouter\.ai|googleapis\.com|openai\.azure\.com|groq\.com|mistral\.ai|deepseek\.com|together\.xyz)\b|` +
		`^(openai/)?(gpt-[3-9]|gpt-image|chatgpt|o[1-9]\b|claude|gemini|grok-|text-embedding-(3|ada)|dall-e|whisper-1|tts-1)`)
)

// IsRemote reports whether a model's name or address is that of a cloud provider.
func IsRemote(name string) bool { return remote().MatchString(name) }

// maxTokens is a sanity limit on a request's token counts.
const maxTokens = 10_000_000

// ReadRequestLog reads a request log in CSV or JSON. seed is used only to generate token counts for Alibaba's genai2026
// trace, which has none. They follow the workloads published with Aegaeon, a multi-model serving system.
func ReadRequestLog(file string, seed uint64) (*RequestLog, error) {
	return parseFile(file, func(path string, r io.Reader) (*RequestLog, error) {
		return readRequests(path, r, stats.NewRand(seed, 0x7ead))
	})
}

func readRequests(path string, r io.Reader, rng *rand.Rand) (*RequestLog, error) {
	t, err := newRequestTable(path, r)
	if err != nil {
		return nil, err
	}

	out := &RequestLog{Provenance: "requests as recorded in " + path}
	generateTokens := t.Has("gmt_create") && !t.Has("prompt_tokens") // gmt_create identifies genai2026.
	if generateTokens {
		out.Provenance += "; tokens as in Aegaeon's workloads"
		out.Notes = []string{"The log has no token counts, so they are drawn from Aegaeon's workloads."}
	} else {
		t.recordErr(t.Require("time", "prompt_tokens", "completion_tokens"))
	}

	unit, unitNote := t.guessTimeUnit()
	notes, seen := map[string]int{}, map[uint64]struct{}{}
	var read chunks[loggedRequest]
	err = t.eachRow(func() {
		name := cmp.Or(t.Text("model_group"), t.Text("model")) // LiteLLM's group is the name that clients use.
		r := LLMRequest{Prompt: t.tokens("prompt_tokens"), Output: t.tokens("completion_tokens")}
		if generateTokens {
			r.Prompt, r.Output = Tokens(rng)
		}
		if why := t.whyNoDemand(name, r, seen); why != "" {
			notes["%d rows were left out: "+why]++
			return
		}
		if note := t.missingLengthNote(r); note != "" && !generateTokens {
			notes[note]++
		}
		var lacksUnit bool
		if r.At, lacksUnit = t.requestTime(unit); lacksUnit {
			notes[unitNote]++
		}
		if t.err == nil {
			model, err := out.admit(name, read.count)
			t.recordErr(err)
			read.add(loggedRequest{r.At, int32(model), int32(r.Prompt), int32(r.Output)})
		}
	})
	if err != nil {
		return nil, err
	}
	out.Requests = expandRequests(read)

	out.Notes = append(out.Notes, t.Notes()...)
	if len(seen) == 10_000 && t.Has("starttime") {
		notes["The export may be partial: it has %d rows, at which LiteLLM's /spend/logs stops. Use /spend/logs/v2."] = len(seen)
	}
	for _, note := range slices.Sorted(maps.Keys(notes)) {
		out.NoteCountIfAny(notes[note], note)
	}
	if out.Requests == nil {
		return nil, &Error{Path: path, Msg: strings.Join(append([]string{"it holds no request that names a model and was answered."}, out.Notes...), " ")}
	}
	if err := out.Normalize(); err != nil {
		return nil, t.HeaderError("%s", err)
	}
	return out, nil
}

// newRequestTable reads a request log's header, and gives its columns their canonical names.
func newRequestTable(path string, r io.Reader) (*table, error) {
	t := newTable(path, r, input.TableOptions{Known: strings.Fields(requestColumns), AllowTruncated: true, JSON: true})
	if t.err != nil {
		return nil, t.err
	}
	t.maxRows = maxRows
	for line := range strings.Lines(requestColumns) {
		names := strings.Fields(line)
		t.Alias(names[0], names...)
	}
	return t, nil
}

// guessTimeUnit returns the unit of the times that name none, and the format of a note that counts them.
func (t *table) guessTimeUnit() (unit, note string) {
	// Mooncake's traces count milliseconds. Qwen's have the same columns and a chat_id, and count seconds.
	if t.Name("time") == "timestamp" && t.Has("input_length") && !t.Has("chat_id") && (t.Has("hash_ids") || !t.Has("model")) ||
		strings.HasSuffix(t.Name("time"), "_ms") {
		return "ms", `%d times were read as milliseconds, as in Mooncake's traces. For seconds, name their column "time (s)".`
	}
	return "s", `The time unit is ambiguous: %d times were read as seconds. For milliseconds, name their column "time (ms)".`
}

// loggedRequest is what a log says of an LLMRequest, in a third of its memory.
type loggedRequest struct {
	at                    time.Duration
	model, prompt, output int32
}

func expandRequests(read chunks[loggedRequest]) (all []LLMRequest) {
	all = slices.Grow(all, read.count)
	for _, part := range read.parts {
		for _, r := range part {
			all = append(all, LLMRequest{At: r.at, Model: int(r.model), Prompt: int(r.prompt), Output: int(r.output)})
		}
	}
	return all
}

// whyNoDemand says why the current row is no work for a GPU, or returns "". seen collects hashes of the rows that
// have an ID.
func (t *table) whyNoDemand(name string, r LLMRequest, seen map[uint64]struct{}) string {
	if !t.Missing("id") {
		row := fnv.New64a()
		fmt.Fprintln(row, t.Text("id"), t.Text("time"), name, r.Prompt, r.Output) // IDs may begin again after a restart.
		if _, isRepeated := seen[row.Sum64()]; isRepeated {
			return "they repeat an earlier row, as in pages that overlap."
		}
		seen[row.Sum64()] = struct{}{}
	}
	switch address, model := t.Text("api_base"), t.Text("model"); {
	case name == "" && t.Has("model"), // A log without the column is taken to have one unnamed model.
		name == "unknown-model", // LiteLLM's placeholder
		strings.EqualFold(t.Text("cache_hit"), "true"):
		return "they name no model, or were answered from a cache."
	case r.Output == 0 && !answered().MatchString(t.Text("status")) && (r.Prompt == 0 || !t.Missing("status")):
		return "they were refused or got no answer. A retry counts once it is answered."
	case !strings.HasPrefix(address, "http://") && // A local engine may speak a provider's API.
		(IsRemote(address) || IsRemote(t.Text("custom_llm_provider")+"/") || model != name && IsRemote(model)):
		return "remote providers answered them."
	}
	return ""
}

// missingLengthNote returns a note, with a verb for the number of rows, if the current row has only one of its two lengths.
// Normalize deals with a row that has neither.
func (t *table) missingLengthNote(r LLMRequest) string {
	switch {
	case r.Prompt > 0 && t.Missing("completion_tokens"):
		return "%d rows lack the length of their answer (completion_tokens), and count as empty answers. " +
			"Unless they are embeddings or rerankings, the plan is too low."
	case r.Output > 0 && t.Missing("prompt_tokens"):
		return "%d rows lack the length of their prompt (prompt_tokens), and count as empty prompts. So the plan is too low."
	}
	return ""
}

// Add appends a recorded request to the named model.
func (l *RequestLog) Add(name string, r LLMRequest) (err error) {
	if r.Model, err = l.admit(name, len(l.Requests)); err == nil {
		l.Requests = append(l.Requests, r)
	}
	return err
}

// admit returns the number of a model, unless a request for it would exceed a limit after the earlier ones.
func (l *RequestLog) admit(name string, earlier int) (model int, _ error) {
	const maxModels = 10_000 // This bounds the search for the name.
	if len(name) > maxNameBytes {
		return 0, fmt.Errorf("expected a model's name of at most %d bytes, got %.40q…", maxNameBytes, name)
	}
	if model = slices.Index(l.Names, name); model < 0 {
		model = l.Models
		l.Names = append(l.Names, strings.Clone(name)) // A field would keep its whole row in memory.
		l.Models++
	}
	if earlier == maxRequests || l.Models > maxModels {
		return 0, fmt.Errorf("expected at most %d requests to %d models: use a log of a shorter period", maxRequests, maxModels)
	}
	return model, nil
}

// NoteCountIfAny formats count into a note and adds it to Notes. It does nothing if count is 0.
func (l *RequestLog) NoteCountIfAny(count int, format string) {
	if count > 0 {
		l.Notes = append(l.Notes, fmt.Sprintf(format, count))
	}
}

// Normalize sorts the requests and shifts their times to start at 0. A request without tokens, such as a stream
// that reported no usage, gets the token counts of its model's previous request.
func (l *RequestLog) Normalize() error {
	slices.SortFunc(l.Requests, func(x, y LLMRequest) int {
		return cmp.Or(cmp.Compare(x.At, y.At), cmp.Compare(l.Names[x.Model], l.Names[y.Model]), x.Prompt-y.Prompt, x.Output-y.Output)
	})
	first := l.Requests[0].At
	previous := make([]LLMRequest, l.Models) // each model's latest request
	switch length := l.Requests[len(l.Requests)-1].At - first; {
	case length > 400*24*time.Hour:
		return errors.New("its times span more than 400 days: look for a row with a wrong date or none")
	// Spreadsheets store dates as days since 1900, which requestTime reads as seconds. Days 44,000 to 55,000 are the
	// years 2020 to 2050, and a log of 400 days would seem to last 400 seconds.
	case first > 44_000*time.Second && first < 55_000*time.Second && length < 400*time.Second:
		return errors.New("its times may be seconds or a spreadsheet's day numbers: write them as 2026-11-30 12:00:00")
	}

	withoutTokens := 0
	wholeMinuteCount := len(l.Requests) // set to 0, which omits the note below, once any time has seconds
	for i, r := range l.Requests {
		at := r.At - first
		if at%time.Minute != 0 {
			wholeMinuteCount = 0
		}
		if r.Prompt+r.Output == 0 {
			r.Prompt = previous[r.Model].Prompt
			r.Output = previous[r.Model].Output
			withoutTokens++
		}
		previous[r.Model] = r
		l.Requests[i] = LLMRequest{At: at, Model: r.Model, Prompt: max(r.Prompt, 1), Output: max(r.Output, 1)}
	}
	l.NoteCountIfAny(withoutTokens, "%d requests were answered without token counts. Each gets the lengths of its model's previous request.")
	l.NoteCountIfAny(wholeMinuteCount, "All %d times are whole minutes apart. If the log has lost its seconds, its bursts are too sharp.")
	return nil
}

var thousands = lazyregexp.New(`^(\d{1,3})[.,](\d{3})$`)

// tokens reads a token count. The table rejects a value such as 1,234 if the separator could be a decimal mark. Token
// counts are integers, so here it is read as a thousands separator.
func (t *table) tokens(column string) int {
	if t.Missing(column) {
		return 0
	}
	if _, _, err := t.Number(column, maxTokens); err != nil {
		if m := thousands().FindStringSubmatch(t.Text(column)); m != nil {
			n, _ := strconv.Atoi(m[1] + m[2])
			return n
		}
	}
	return int(t.count(column, maxTokens))
}

// requestTime reads a date and time, a time of day, or the time since the log began.
// A date becomes the time since 1970. The origin does not matter, because Normalize shifts all times.
func (t *table) requestTime(defaultUnit string) (_ time.Duration, lacksUnit bool) {
	const maxRelative = 2e7 // Larger numbers are dates such as 20261116, or Unix times.
	units := func(unit string) (float64, bool) { return input.Seconds(cmp.Or(unit, defaultUnit)) }
	if s, present, _ := t.Quantity("time", maxRelative, units); present {
		return work.Seconds(s).Round(time.Microsecond), t.Unit("time") == ""
	}
	at, err := t.Time("time")
	if err != nil && t.Has("date") { // The date may be in a column of its own.
		at, err = t.Time("date", "time")
	} else if err != nil { // A bare time of day gets an arbitrary date.
		if clock, parseErr := input.ParseTime("2000-01-01 "+t.Text("time"), time.UTC); parseErr == nil && !t.Missing("time") {
			at, err = clock, nil
		}
	}
	t.recordErr(err)
	if at.Unix() < 0 || at.Unix() > maxUnixTime {
		t.reject("time: expected one from 1970 to 2096, got %q", t.Text("time"))
	}
	if t.Has("resp_status_code") { // llama-swap records when a request ended.
		at = at.Add(-time.Duration(t.count("duration_ms", 1e12)) * time.Millisecond)
	}
	return time.Duration(at.UnixNano()), false
}
