package workload

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/input"
	"github.com/gpupool/gpupool/internal/lazyregexp"
)

// requestColumns has one line per column of a request log: the canonical name, then its aliases in gpupool's own log,
// LiteLLM's spend log and the public traces.
const requestColumns = `time at request_time starttime start_time timestamp created_at datetime gmt_create date
model model_name checkpoint_model_version_id model_id
prompt_tokens input_tokens input_length request_tokens contexttokens tokens_in
completion_tokens output_tokens output_length response_tokens generatedtokens tokens_out
model_group
cache_hit`

// maxTokens is a sanity limit on a request's token counts.
const maxTokens = 10_000_000

// ReadRequestLog reads a request log in CSV or JSON. seed is used only to generate token counts for Alibaba's genai2026
// trace, which has none. They follow the workloads published with Aegaeon, a multi-model serving system.
func ReadRequestLog(file string, seed uint64) (*RequestLog, error) {
	return parseFile(file, func(path string, r io.Reader) (*RequestLog, error) {
		return readRequests(path, r, rand.New(rand.NewPCG(seed, 0x7ead)))
	})
}

func readRequests(path string, r io.Reader, rng *rand.Rand) (*RequestLog, error) {
	t := newTable(path, r, input.TableOptions{Known: strings.Fields(requestColumns), AllowTruncated: true, JSON: true})
	if t.err != nil {
		return nil, t.err
	}
	for line := range strings.Lines(requestColumns) {
		names := strings.Fields(line)
		t.Alias(names[0], names...)
	}

	out := &RequestLog{Provenance: "requests as recorded in " + path}
	generateTokens := t.Has("gmt_create") && !t.Has("prompt_tokens") // gmt_create identifies genai2026.
	if generateTokens {
		out.Provenance += "; tokens as in Aegaeon's workloads"
		out.Notes = []string{"The log has no token counts, so they are drawn from Aegaeon's workloads."}
	} else {
		t.recordErr(t.Require("time", "prompt_tokens", "completion_tokens"))
	}

	modelIndex := map[string]int{}
	skipped := 0
	err := t.eachRow(func() {
		name := cmp.Or(t.Text("model_group"), t.Text("model")) // LiteLLM's group is the name that clients use.
		lacksModel := name == "" && t.Has("model")             // A log without the column is taken to have one unnamed model.
		if lacksModel || strings.EqualFold(t.Text("cache_hit"), "true") {
			skipped++
			return
		}
		r := LLMRequest{At: t.requestTime(), Prompt: t.tokens("prompt_tokens"), Output: t.tokens("completion_tokens")}
		if generateTokens {
			r.Prompt, r.Output = Tokens(rng)
		}
		if len(out.Requests) == maxRequests {
			t.reject("expected at most %d requests: use a shorter period", maxRequests)
		}
		if t.err != nil {
			return
		}
		if _, ok := modelIndex[name]; !ok {
			modelIndex[name] = len(modelIndex)
			out.Names = append(out.Names, name)
		}
		r.Model = modelIndex[name]
		out.Requests = append(out.Requests, r)
	})
	if err == nil && len(out.Requests) == 0 {
		err = &Error{Path: path, Msg: "it holds no request that names a model"}
	}
	if err != nil {
		return nil, err
	}

	out.Models = len(modelIndex)
	out.Notes = append(out.Notes, t.Notes()...)
	out.NoteCountIfAny(skipped, "%d rows were skipped, because they name no model or were answered from a cache.")
	if err := out.normalize(); err != nil {
		return nil, t.HeaderError("%s", err)
	}
	return out, nil
}

// NoteCountIfAny formats count into a note and adds it to Notes. It does nothing if count is 0.
func (l *RequestLog) NoteCountIfAny(count int, format string) {
	if count > 0 {
		l.Notes = append(l.Notes, fmt.Sprintf(format, count))
	}
}

// normalize sorts the requests and shifts their times to start at 0. A request without tokens is taken to have failed.
// It still represents demand, so it gets the token counts of its model's previous request.
func (l *RequestLog) normalize() error {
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
	l.NoteCountIfAny(withoutTokens, "%d requests have no tokens, as failed ones do. Each gets the lengths of its model's previous request.")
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

// requestTime reads a date and time, a time of day, or the seconds since the log began.
// A date becomes the time since 1970. The origin does not matter, because normalize shifts all times.
func (t *table) requestTime() time.Duration {
	const maxRelative = 2e7 // Larger numbers are dates such as 20261116, or Unix times.
	if s, present, _ := t.Quantity("time", maxRelative, input.Seconds); present {
		return time.Duration(s * float64(time.Second)).Round(time.Microsecond)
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
	return time.Duration(at.UnixNano())
}
