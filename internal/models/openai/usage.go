package openai

import (
	"bytes"
	"cmp"
	"encoding/json"
	"slices"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/slo"
)

// Usage is what one request consumed, and how fast it was served.
type Usage struct {
	Model, Tenant string
	Error         string // the code of its failure; "" if it succeeded
	Cause         string // of Error, in words that quote neither the request nor its engine
	Disconnected  bool   // the client disconnected before the end

	// These are set if the request named a selector. Target is that selector's name for Model.
	Selector, Target string
	Skipped          apitype.ModelSkips
	Split            bool // see apitype.ModelRequest

	WentOut string // see apitype.ModelRequest

	PromptTokens, OutputTokens int
	CachedTokens               int // the part of PromptTokens that the engine found in its prefix cache, if it says
	Began                      time.Time
	TTFT                       time.Duration   // of a stream; 0 if no token came
	Gaps                       []time.Duration // inter-token latencies of a stream

	// When the request was last sent to an engine, and to which. They are zero if it never was.
	Sent   time.Time
	Worker uint64
	Engine string

	// For a client that consumes tokens at exactly the pace of the model's SLOs, Late is the time spent waiting for
	// overdue tokens, and OnTime is the rest.
	OnTime, Late time.Duration

	countsByChoice map[int][3]int // prompt, output and cached tokens by choice, as the engines' own routes report them
	stream         slo.Stream     // with the model's SLOs
	nextTokenDue   time.Time
	lastTokenAt    time.Time

	estimatedPrompt, maxTokens int // as the request arrived

	inBatch     bool // see batchSize
	deferred    bool // it is a backlog that a restart sent away, and counts when it comes again
	serverFault bool // of Error
	overdue     bool // at its end; see judge
}

func (u *Usage) setError(e *Error) {
	u.Error, u.Cause, u.serverFault = e.label(), e.logCause(), e.isServerFault()
}

// IsMistake reports whether the request failed by its client's fault, which does not count against its model.
func (u *Usage) IsMistake() bool {
	return u.Error != "" && !u.Disconnected && !u.deferred && !u.Unserved()
}

// ContextTokens returns the context that the request needs, whether or not it was served. Unless its max_tokens fit
// too, SGLang refuses it, and vLLM may end its answer early. It is 0 for a client's mistake that no context would cure.
func (u *Usage) ContextTokens() int {
	switch {
	case u.Error == codeContextLength: // One absurd max_tokens must not make a context look used.
		return u.estimatedPrompt
	case u.IsMistake():
		return 0
	}
	return cmp.Or(u.PromptTokens, u.estimatedPrompt) + max(u.OutputTokens, u.maxTokens)
}

// judge decides whether a request that ends now has missed its SLOs.
func (u *Usage) judge(now time.Time, stream bool, maxTokens int) {
	s, took := &u.stream, now.Sub(u.Began)
	switch {
	case u.Disconnected && u.inBatch: // A batch has no deadline, so its owner may cancel it at any time.
	case u.Disconnected && (stream || u.Sent.IsZero()):
		u.overdue = s.Overdue(took)
	case u.Disconnected:
		u.overdue = took > s.Due(maxTokens)
	case u.TTFT > 0 || u.inBatch: // A stream is judged token by token, and a batch waits by design.
	case u.OutputTokens > 0: // A whole response is due with its last token.
		u.overdue = took > s.Due(u.OutputTokens)
	default: // The SLOs say nothing of the time that an image or a transcription takes.
		u.overdue = u.Sent.Sub(u.Began) > s.TTFTLimit
	}
}

// Unserved reports whether the request was refused for lack of capacity, failed or was cut through no fault of its
// client, or was abandoned after it had missed its SLOs.
func (u *Usage) Unserved() bool {
	if u.Disconnected || u.deferred {
		return u.Disconnected && u.overdue
	}
	return u.serverFault || slices.Contains([]string{typeServer, string(work.CodeUnavailable), Refusal(work.CodeQueueFull, "", 0).label()}, u.Error)
}

// CountsTowardSLO reports whether the request enters SLO attainment. Invalid requests do not, nor those that their
// clients cancel in time.
func (u *Usage) CountsTowardSLO() bool { return u.Unserved() || !u.Disconnected && u.Error == "" }

// MetSLOs reports whether the request was answered in full, within the model's SLOs and without a stall.
func (u *Usage) MetSLOs() bool {
	return !u.Disconnected && u.Error == "" && !u.overdue && (u.TTFT == 0 || u.stream.Good())
}

// timeToken records when a token of a stream went to the client.
func (u *Usage) timeToken(now time.Time) {
	u.stream.Add(now.Sub(u.Began), 0, 1) // Add one token; the interval 0 matters only for several.

	if u.TTFT == 0 { // This is the first token.
		u.TTFT = max(now.Sub(u.Began), 1) // At least 1 ns, since 0 means that no token came.
		u.nextTokenDue = u.Began.Add(u.stream.TTFTLimit)
		u.OnTime = min(now.Sub(u.Began), u.stream.TTFTLimit)
	} else {
		u.Gaps = append(u.Gaps, now.Sub(u.lastTokenAt))
	}
	u.lastTokenAt = now
	// Each token is due one inter-token SLO after the previous one was due. A late token restarts that schedule, so that
	// one delay is not counted again for every later token.
	if late := now.Sub(u.nextTokenDue); late > 0 {
		u.Late += late
		u.nextTokenDue = now
	}
	u.nextTokenDue = u.nextTokenDue.Add(u.stream.ITLLimit)
	u.OnTime += u.stream.ITLLimit
}

// tokenCounts decodes token counts in all the forms in which engines report them.
type tokenCounts struct {
	Usage *struct {
		Prompt     int `json:"prompt_tokens"`
		Completion int `json:"completion_tokens"`
		Total      int `json:"total_tokens"`
		Input      int `json:"input_tokens"`
		Cached     int `json:"cache_read_input_tokens"` // Anthropic's input_tokens exclude these and the next.
		Caching    int `json:"cache_creation_input_tokens"`
		Output     int `json:"output_tokens"`

		PromptDetails cachedCount `json:"prompt_tokens_details"`
		InputDetails  cachedCount `json:"input_tokens_details"` // the Responses API
	} `json:"usage"`

	Index     int      `json:"index"`
	Evaluated int      `json:"tokens_evaluated"` // llama.cpp's own routes
	Predicted int      `json:"tokens_predicted"`
	Timings   struct { // the last event of llama.cpp's streams
		Cached    int `json:"cache_n"`
		Prompt    int `json:"prompt_n"`
		Predicted int `json:"predicted_n"`
	} `json:"timings"`
	Meta struct { // SGLang's own routes
		Prompt     int `json:"prompt_tokens"`
		Completion int `json:"completion_tokens"`
		Cached     int `json:"cached_tokens"`
	} `json:"meta_info"`
}

type cachedCount struct {
	Cached int `json:"cached_tokens"`
}

// count adopts an engine's own counts, which are better than a count of events.
func (u *Usage) count(c tokenCounts) {
	// native holds the counts in the engine's own format: native[0] is the prompt tokens, native[1] the output
	// tokens, and native[2] the cached ones. A response has llama.cpp's fields or SGLang's, so each sum
	// picks the one that is set.
	native := [3]int{c.Evaluated + c.Meta.Prompt, c.Predicted + c.Meta.Completion, c.Timings.Cached + c.Meta.Cached}
	switch {
	case c.Usage != nil: // OpenAI's or Anthropic's format.
		output := max(c.Usage.Completion, c.Usage.Output)
		u.PromptTokens = max(u.PromptTokens, c.Usage.Prompt, c.Usage.Input+c.Usage.Cached+c.Usage.Caching, c.Usage.Total-output)
		u.CachedTokens = max(u.CachedTokens, c.Usage.Cached, c.Usage.PromptDetails.Cached, c.Usage.InputDetails.Cached, c.Timings.Cached)
		if output > 0 {
			u.OutputTokens = output
		}
	case native[0] != 0 || native[1] != 0: // These are running totals for one choice, so add only the increase.
		if u.countsByChoice == nil {
			u.countsByChoice = map[int][3]int{}
		}
		u.PromptTokens += native[0] - u.countsByChoice[c.Index][0]
		u.OutputTokens += native[1] - u.countsByChoice[c.Index][1]
		u.CachedTokens += native[2] - u.countsByChoice[c.Index][2]
		u.countsByChoice[c.Index] = native
	default: // Only llama.cpp's timings are left, if there are any counts.
		u.PromptTokens = max(u.PromptTokens, c.Timings.Cached+c.Timings.Prompt)
		u.OutputTokens = max(u.OutputTokens, c.Timings.Predicted)
		u.CachedTokens = max(u.CachedTokens, c.Timings.Cached)
	}
}

// countDocument counts a whole response: an object, or an array with one for each prompt. It reports
// whether the response is such a document.
func (u *Usage) countDocument(body []byte) bool {
	index := 0
	for element := range elements(body) {
		u.countObject(element, index)
		index++
	}
	if index > 0 { // The body was an array.
		return true
	}
	return u.countObject(body, 0)
}

func (u *Usage) countObject(body []byte, index int) bool {
	o, err := parseObject(body)
	if err != nil {
		return false
	}
	c := tokenCounts{Index: index}
	// Decoding only these fields keeps megabytes of embeddings out of encoding/json.
	targets := map[string]any{
		"usage":            &c.Usage,
		"tokens_evaluated": &c.Evaluated,
		"tokens_predicted": &c.Predicted,
		"meta_info":        &c.Meta,
		"timings":          &c.Timings,
	}
	for name, target := range targets { // map order is irrelevant: the iterations are independent
		if raw := o.fields[name]; raw != nil {
			_ = json.Unmarshal(raw, target) // A field of another type is not a count.
		}
	}
	before := u.OutputTokens
	u.count(c)
	// Usage that equals the timings identifies llama.cpp, which counts only the first choice. Assume that the other
	// choices are as long.
	if c.Usage != nil && c.Usage.Completion == c.Timings.Predicted {
		choices := len(slices.Collect(elements(o.fields["choices"])))
		u.OutputTokens = max(u.OutputTokens, before+c.Timings.Predicted*choices)
	}
	return true
}

// countTail counts the last usage field in the end of a response that is too long to keep, or is NDJSON.
func (u *Usage) countTail(tail []byte) {
	var c tokenCounts
	if _, value, ok := bytes.CutLast(tail, []byte(`"usage":`)); ok && json.NewDecoder(bytes.NewReader(value)).Decode(&c.Usage) == nil {
		u.count(c)
	}
}
