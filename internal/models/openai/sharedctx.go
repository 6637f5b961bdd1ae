package openai

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/sharedctx"
)

// errCollided means that a request met others in a llama.cpp's context before its client got any of its answer, so it can
// be repeated alone.
var errCollided = errors.New("the engine's context is full")

// maxCountedBody is the largest body that is read into memory for a count of its prompt. A larger one is mostly media.
const maxCountedBody = 2 * maxHeldBody

// maxTokensFields limit an answer's length in one API or another.
func maxTokensFields() []string {
	return []string{"max_completion_tokens", "max_tokens", "max_output_tokens", "n_predict"}
}

// describeContextRequest notes what a claim on a shared context needs of the body, before that is spilled.
func (x *exchange) describeContextRequest(promptEstimate int) {
	const templateBound = 1024 // Some templates add a long system prompt.
	q := &x.req
	if !generatesText(x.path) || q.json.fields == nil {
		return
	}
	r := sharedctx.Request{
		PromptBound: len(q.raw) + templateBound, // A token has at least a byte.
		MaxTokens:   q.maxNumber(maxTokensFields()...),
		Choices:     max(q.maxNumber("n", "n_cmpl"), 1),
		Streams:     q.stream,
	}
	r.Limitable = r.Choices == 1
	r.Pausable = r.Choices == 1 && !x.hasMedia && !bytes.Contains(q.json.fields["prompt"], []byte(`"multimodal_data"`))
	for _, name := range maxTokensFields() { // If they disagree, a limit might lengthen the answer.
		n := q.maxNumber(name)
		r.Limitable = r.Limitable && (n == 0 || n == r.MaxTokens)
	}
	x.contextRequest, x.promptEstimate = r, promptEstimate
}

// forwardSharing is forward, and shares the context of a llama.cpp with its other requests.
func (x *exchange) forwardSharing(ctx context.Context, e endpoint.Engine) error {
	deliveries := x.deliveries
	x.alone = false
	err := x.forward(ctx, e)
	if errors.Is(err, errCollided) && ctx.Err() == nil {
		x.deliveries, x.alone = deliveries, true
		err = x.forward(ctx, e)
	}
	return err
}

// sharesContext reports whether the request takes a part of a context that an engine's requests share.
func (x *exchange) sharesContext(e endpoint.Engine) bool {
	kind, _ := engine.Find(e.Kind) // An unknown kind does not start.
	return kind.SharedContext && x.isInference() && readsPrompt(x.path)
}

// claimContext waits until the request fits into the engine's context, if that is shared, and sets x.claim. The returned
// context ends if the request must make way.
func (x *exchange) claimContext(ctx context.Context, e endpoint.Engine, list *listing) (_ context.Context, release func(), err error) {
	if x.claim = nil; !x.sharesContext(e) {
		return ctx, func() {}, nil
	}
	s, control := x.gateway.slots.get(e.Instance, x.gateway.Endpoint), slotControl(e)
	s.openLedger.Do(func() {
		kind, _ := engine.Find(e.Kind) // An unknown kind does not start.
		o := kind.Options(e.Command, e.Env)
		size := o.SharedTokens(e.KVTokens, list.contextLength)
		if size == 0 || x.base().Scheduling.Memory.NoKV {
			size = math.MaxInt // Everything fits, and only the engine's error makes a request run alone.
		}
		s.ledger, s.maxTokens = sharedctx.New(size, control.Busy), o.MaxTokens
	})
	body, err := x.rewrite(e, list)
	if err != nil {
		return ctx, func() {}, err
	}
	ctx, end := context.WithCancelCause(ctx)
	r := x.contextRequest
	r.MaxTokens, r.Alone, r.End = cmp.Or(r.MaxTokens, s.maxTokens), x.alone, func() { end(errCollided) }
	r.Pausable = r.Pausable && e.Preempts
	if path, estimate := x.path, x.promptEstimate; r.Choices > 0 {
		r.CountPrompt = func(ctx context.Context) int { // Without an answer, it guesses as the scheduler does.
			return cmp.Or(countPrompt(ctx, control, path, body).Likely, estimate*3/2)
		}
	}
	claim, err := s.ledger.Acquire(ctx, r)
	if err != nil {
		end(nil)
		return ctx, func() {}, err
	}
	x.claim = claim
	return ctx, func() { claim.Release(); end(nil) }, nil
}

// countPrompt asks the engine for the length of a prompt.
func countPrompt(ctx context.Context, control engine.LlamaSlots, path string, body payload) engine.PromptLength {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	if body.size > maxCountedBody {
		return engine.PromptLength{}
	}
	text, _ := io.ReadAll(body.open()) // If its request has ended, the count no longer matters.
	return control.CountPrompt(ctx, path, text)
}

// limit returns the length to which the request's answer is cut beside others, or 0.
func (x *exchange) limit() int {
	if x.claim == nil {
		return 0
	}
	return x.claim.Limit
}

// limitField is the field that overrides the client's limit. The route of Anthropic's API drops unknown fields.
func (x *exchange) limitField() string {
	if strings.HasSuffix(x.path, "/messages") {
		return "max_tokens"
	}
	return "n_predict"
}

// collided reports whether a response is llama.cpp's error for a full context, or an answer that has reached its limit. It
// leaves the body readable.
func (x *exchange) collided(resp *http.Response) bool {
	isError := resp.StatusCode == http.StatusInternalServerError
	if x.claim == nil || x.alone || !isError && (resp.StatusCode != http.StatusOK || x.limit() == 0) {
		return false
	}
	if isError {
		return isFullContext(string(peekError(resp)))
	}
	whole, err := x.readAhead(resp, maxBuffered)
	if whole == nil {
		return err == nil // Its length is unknown, and alone it needs no limit. The next read repeats an error.
	}
	var u Usage
	isDocument := false
	err = whole.edit(func(out, body []byte) []byte {
		isDocument = u.countDocument(body)
		return append(out, body...)
	})
	return err != nil || !isDocument || u.OutputTokens >= x.limit()
}

func isFullContext(engineError string) bool {
	return strings.Contains(strings.ToLower(engineError), "context size has been exceeded")
}

// explainCollision returns the error of a stream that had to make way.
func (x *exchange) explainCollision(err error) error {
	if errors.Is(err, errEngineLost) { // It had sent nothing.
		return errCollided
	}
	e := Refusal(work.CodeUnavailable, fmt.Sprintf("this answer and earlier ones have filled the context of model %s together, "+
		"so this one was ended: retry the request, or set max_tokens", x.model.Name), time.Second)
	e.cause = "it was the youngest of the answers that filled the model's context"
	return e
}
