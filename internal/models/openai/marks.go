package openai

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/models/cachescope"
	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/engine"
)

// This file keeps the tenants of a llama.cpp apart by marks. DESIGN.md has the rules, and slots.go what happens without marks.

// isChat reports whether llama.cpp applies its chat template to the requests of a path.
func isChat(path string) bool {
	path = strings.TrimSuffix(path, "/")
	ends := func(suffix string) bool { return strings.HasSuffix(path, suffix) }
	return slices.ContainsFunc([]string{"/chat/completions", "/responses", "/messages", "/count_tokens", "/input_tokens", "/apply-template"}, ends)
}

// takesPlainPrompts reports whether llama.cpp is known to read the prompts of a path without a mark. Of the other paths that
// are no chats, only the engine can tell whether it has them.
func takesPlainPrompts(path string) bool {
	return !isChat(path) && (generatesText(path) || pools(path) || strings.HasSuffix(path, "/transcriptions"))
}

// addMark changes a JSON body if its engine has marks or tags. It overrides the client and the model's presets.
func (x *exchange) addMark(body object, e endpoint.Engine) {
	m := x.base()
	if !m.MarksChats {
		return
	}
	if separation := x.gateway.slots.get(e.Instance, x.gateway.Endpoint).launch.Separation; separation != cachescope.Marked {
		if separation == cachescope.Bare && m.Scopes.Tagged && !m.SharesCache {
			delete(body.fields, "n_cache_reuse") // It would look for the prompt behind the operators' tag.
		}
		return
	}
	if readsPrompt(x.path) {
		body.fields["n_cache_reuse"] = json.RawMessage("0") // That would look for the prompt behind other tenants' marks.
	}
	if isChat(x.path) {
		body.setPath("chat_template_kwargs."+engine.MarkVariable, jsonString(x.mark()))
	}
}

// mark is that of the caller's tenant.
func (x *exchange) mark() string {
	mac := hmac.New(sha256.New, x.gateway.Secret)
	mac.Write([]byte("mark " + x.caller.TenantScope()))
	return hex.EncodeToString(mac.Sum(nil))[:engine.MarkDigits] + "\n"
}

// errUnsuitable has a request queued again, for an engine that keeps it apart from other scopes.
var errUnsuitable = fmt.Errorf("%w: it has the prompts of other tenants", errEngineLost)

// checkEngine is the last word on whether an engine may get the request. It returns errUnsuitable otherwise.
func (x *exchange) checkEngine(ctx context.Context, e endpoint.Engine) error {
	m := x.base()
	if !m.TracksScopes || m.SharesCache {
		return nil
	}
	s := x.gateway.slots.get(e.Instance, x.gateway.Endpoint)
	if kind, _ := engine.Find(e.Kind); kind.Isolation.NoRAMCache != "" && readsPrompt(x.path) {
		if err := x.inspectMarks(ctx, s, slotControl(e)); err != nil {
			return err
		}
	}
	if err := x.enterScope(ctx); err != nil {
		return err
	}
	if !x.base().Admits(e.Kind, s.launch, x.caller.Call) {
		x.ticket.SetCall(x.caller.Call)
		return errUnsuitable
	}
	return nil
}

// inspectMarks completes the request's Call with what only the engine can tell.
func (x *exchange) inspectMarks(ctx context.Context, s *engineSlots, control engine.LlamaSlots) error {
	isMarked := s.launch.Separation == cachescope.Marked
	if isMarked || !pools(x.path) { // An embedder is never marked.
		if err := x.learnTemplate(ctx, s, control); err != nil {
			return err
		}
	}
	call := &x.caller.Call
	if !call.Unmarked && !isChat(x.path) {
		_, err := control(ctx, x.r.Method, x.path, []byte("{}"))
		if errors.Is(err, errEngineLost) {
			return err
		}
		call.Unmarked = err == nil || asError(err).Status != http.StatusNotFound
	}
	isGuarded := isMarked || s.launch.Separation == cachescope.Bare && x.base().Scopes.Tagged
	if !isGuarded || !call.Unmarked || call.Tenant == cachescope.Operators {
		return nil
	}
	prompts, err := x.readPrompts()
	if err != nil {
		return err
	}
	texts, err := prompts.texts(ctx, control)
	if errors.Is(err, errTooManyPrompts) {
		call.HasMark, call.HasTag = isMarked, true
		return nil
	}
	for _, text := range texts {
		isOwn := strings.HasPrefix(text, x.mark()) // as in what /apply-template returns
		call.HasMark = call.HasMark || isMarked && !isOwn && engine.BeginsWithMark(text, s.bos)
		call.HasTag = call.HasTag || strings.Contains(text, operatorTag)
	}
	return err
}

// learnTemplate stores an engine's chat template while the model has one tenant, so that the second costs only one restart.
// Of a marked engine, it stores if the marks do not show. Each engine is asked once.
func (x *exchange) learnTemplate(ctx context.Context, s *engineSlots, control engine.LlamaSlots) (err error) {
	s.learning.Lock()
	defer s.learning.Unlock()
	m, isMarked := x.base(), s.launch.Separation == cachescope.Marked
	isCurrent := s.launch.ID == cachescope.ParseLaunch(m.Launching.Launch).ID
	if s.hasLearned || x.gateway.AddTemplate == nil || !isMarked && (!isCurrent || m.Scopes.KnowsTemplate(s.launch.ID)) {
		return nil
	}
	template, showsMarks := "", false
	if isMarked {
		var props engine.LlamaProps
		if props, err = control.Props(ctx); err == nil {
			s.bos = props.BOS
			showsMarks, err = control.ShowsMarks(ctx, props)
		}
	} else {
		template, err = control.MarkableTemplate(ctx)
	}
	switch {
	case errors.Is(err, errEngineLost) && isMarked: // Any other error is the engine's answer.
		return err
	case errors.Is(err, errEngineLost): // The request itself will show what is wrong.
		return nil
	case !showsMarks:
		if err := x.gateway.AddTemplate(ctx, m.Name, s.launch.ID, template); err != nil && isMarked {
			return err
		}
	}
	s.hasLearned = true
	return nil
}
