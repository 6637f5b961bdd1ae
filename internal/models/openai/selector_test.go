package openai_test

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/resolve/resolvetest"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// targetDouble is a mock engine that echoes a request's parameters. The header X-Fault-NAME makes the engine of that name
// return a status, or end before or after its first byte. X-Answer replaces its answer, and X-Raw-NAME, in which a
// tilde ends a line, its whole body. It is not ready while the file at hold exists.
func targetDouble(name, hold string) {
	http.HandleFunc("GET /health", func(w http.ResponseWriter, _ *http.Request) {
		if _, err := os.Stat(hold); err == nil {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	})
	http.HandleFunc("GET /v1/models", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, `{"data":[{"id":"own"}]}`) })
	http.HandleFunc("/v1/", func(w http.ResponseWriter, r *http.Request) {
		var params map[string]any
		body, _ := io.ReadAll(r.Body)
		_ = json.Unmarshal(body, &params) // A GET has none.
		fault := r.Header.Get("X-Fault-" + name)
		w.Header().Set(apitype.HeaderModel, "forged")
		w.Header().Set("Content-Type", "application/json")
		if status, err := strconv.Atoi(fault); err == nil {
			w.WriteHeader(status)
			fmt.Fprint(w, cmp.Or(r.Header.Get("X-Raw-"+name), `{"error":{"message":"the fault of `+name+`"}}`))
			return
		} else if raw := r.Header.Get("X-Raw-" + name); raw != "" {
			if params["stream"] == true {
				w.Header().Set("Content-Type", "text/event-stream")
			}
			fmt.Fprint(w, strings.ReplaceAll(raw, "~", "\n"))
			return
		} else if fault == "die" {
			os.Exit(3)
		}
		if prompt, isText := params["prompt"].(string); isText {
			params["prompt"] = len(prompt)
		}
		answer := fmt.Sprintf(`{"id":"resp_%s","model":"own","engine":%[1]q,"params":%s,"choices":[{"delta":{"content":"a"}}]}`, name, marshal(params))
		answer = cmp.Or(r.Header.Get("X-Answer"), answer)
		if params["stream"] != true {
			if fault == "chunks" || fault == "die later" {
				fmt.Fprint(w, answer[:3])
				_ = http.NewResponseController(w).Flush()
				answer = answer[3:]
			}
			if fault == "die later" {
				os.Exit(3)
			}
			fmt.Fprint(w, answer)
			return
		}
		w.Header().Set("Content-Type", "text/event-stream")
		fmt.Fprintf(w, "data: %s\n\n", answer)
		_ = http.NewResponseController(w).Flush()
		if fault == "die later" {
			os.Exit(3)
		}
		fmt.Fprint(w, "data: [DONE]\n\n")
	})
	panic(http.ListenAndServe("127.0.0.1:"+os.Getenv("PORT"), nil))
}

// target defines a model of targetDouble, with a pool of its own.
func target(name string) resolve.Model {
	m := model(name)
	m.Env, m.Scheduling.Workers.Pool = []string{"TARGET_DOUBLE=" + name}, name
	return m
}

// held returns a target whose start hangs until release is called.
func held(t *testing.T, name string) (m resolve.Model, release func()) {
	m, hold := target(name), filepath.Join(t.TempDir(), "hold")
	unittest.Contains(t, "WriteFile", os.WriteFile(hold, nil, 0o600), "")
	m.Env = append(m.Env, "HOLD="+hold)
	return m, func() { unittest.Contains(t, "Remove", os.Remove(hold), "") }
}

// selectorOf defines the selector "chat".
func selectorOf(patience string, targets ...string) resolve.Model {
	return resolve.Model{ModelSpec: apitype.ModelSpec{Name: "chat", Targets: targets, Patience: patience}}
}

// wake has each model answer a request that names it.
func (w *world) wake(names ...string) {
	w.t.Helper()
	for _, name := range names {
		got := w.call("POST /v1/chat/completions", `{"model":"`+name+`"}`)
		unittest.Equal(w.t, "a direct request to "+name, fmt.Sprint(got.status, got.header.Values(apitype.HeaderModel), (<-w.used).Selector), "200 []")
	}
}

// selected makes a request to "chat". It returns the status, the target and the skips, on which response and usage must agree.
func (w *world) selected(route, body string, header ...string) (string, result) {
	w.t.Helper()
	got := w.call(route, body, header...)
	u := <-w.used
	unittest.Equal(w.t, "the selector", u.Selector, "chat")
	if !strings.HasPrefix(got.body, ": keep-alive") {
		unittest.Equal(w.t, "the header", got.header.Values(apitype.HeaderModel), []string{u.Target})
	}
	if got.status == http.StatusOK {
		unittest.Contains(w.t, "the body", got.body, `"model":"`+u.Target+`"`)
	}
	return strings.TrimSpace(fmt.Sprint(got.status, " ", u.Target, " ", u.Skipped)), got
}

// chat sends the turn of a conversation that has a number of messages.
func (w *world) chat(opening string, messages int, header ...string) string {
	w.t.Helper()
	more := strings.Repeat(`,{"role":"assistant","content":"a"},{"role":"user","content":"b"}`, messages/2)
	outcome, _ := w.selected("POST /v1/chat/completions", `{"model":"chat","messages":[{"role":"user","content":"`+opening+`"}`+more+`]}`, header...)
	return outcome
}

func TestSelectorFallsBackBeforeTheFirstByte(t *testing.T) {
	for _, c := range []struct{ big, small, want, text string }{
		{"", "", "200 big", `"engine":"big"`},
		{"500", "", "200 small big: failed", `"engine":"small"`},
		{"429", "", "200 small big: failed", ""},
		{"die", "", "200 small big: lost", `"engine":"small"`},
		{"400", "", "400 big", "the fault of big"},
		{"401", "", "401 big", ""},
		{"410", "", "410 big", ""},
		{"503", "500", "503 big small: failed", "the fault of big"},
		{"500", "400", "500 big small: rejected", "the fault of big"},
		{"500", "die", "500 big small: lost", "the fault of big"},
		{"die", "die", "503 small big: lost", "2 engines ended"},
	} {
		for _, route := range []string{"/v1/chat/completions", "/v1/messages"} {
			t.Run(c.big+"+"+c.small+route, func(t *testing.T) {
				if route == "/v1/messages" {
					hosttest.Long(t)
				}
				t.Parallel()
				w := start(t, 2, selectorOf("none", "big", "small"), target("big"), target("small"))
				body := fmt.Sprintf(`{"model":"chat","stream":%t}`, route == "/v1/chat/completions")
				w.wake("big", "small")
				outcome, got := w.selected("POST "+route, body, "X-Fault-big", c.big, "X-Fault-small", c.small)
				unittest.Equal(t, "outcome", outcome, c.want)
				if c.text != "" {
					unittest.Contains(t, "body", got.body, c.text)
				}
			})
		}
	}
}

func TestSelectorFallsBackFromAnErrorWithStatus200(t *testing.T) {
	const fault, role = `{"error":{"message":"no capacity","code":429}}`, `data: {"choices":[{"delta":{"role":"assistant","content":""}}]}~~`
	for _, c := range []struct{ big, small, want string }{
		{"data: " + fault + "~~data: [DONE]~~", "", "200 small big: failed"},
		{": ping~~" + role + "data: " + fault + "~~", "", "200 small big: failed"},
		{fault, "", "200 small big: failed"},
		{"data: " + fault + "~~", `data: {"error":"broken"}~~`, "429 big small: failed"},
		{`data: {"model":"own","error":{"message":"bad schema","code":400}}~~`, "", "200 big"},
		{role + `data: {"choices":[{"delta":{"content":"a"}}]}~~data: ` + fault + "~~", "", "200 big"},
	} {
		w := start(t, 2, selectorOf("none", "big", "small"), target("big"), target("small")) // An error makes its engine a suspect.
		body := fmt.Sprintf(`{"model":"chat","stream":%t}`, c.big != fault)
		outcome, got := w.selected("POST /v1/chat/completions", body, "X-Raw-big", c.big, "X-Raw-small", c.small)
		unittest.Equal(t, c.big, outcome, c.want)
		unittest.Equal(t, c.big+": has an error", strings.Contains(got.body, `"error"`), !strings.HasPrefix(c.want, "200 small"))
	}
}

func TestLongPromptGoesToALongerContext(t *testing.T) {
	models := []resolve.Model{selectorOf("none", "small", "same", "big", "tiny")}
	for name, tokens := range map[string]int{"small": 4096, "same": 4096, "big": 8192, "tiny": 2048} {
		m := target(name)
		m.ListedContext = tokens
		models = append(models, m)
	}
	w := start(t, 4, models...)
	tooLong := func(name string) []string {
		return []string{"X-Fault-" + name, "400", "X-Raw-" + name, `{"error":{"message":"This model's maximum context length is 10 tokens."}}`}
	}
	unittest.Equal(t, "another mistake", w.chat("a", 1, "X-Fault-small", "400"), "400 small")
	unittest.Equal(t, "too long for the first", w.chat("b", 1, tooLong("small")...), "200 big small: rejected")
	unittest.Equal(t, "its next turn", w.chat("b", 3), "200 big small: conversation, same: conversation")
	outcome, got := w.selected("POST /v1/completions", `{"model":"chat"}`, append(tooLong("small"), tooLong("big")...)...)
	unittest.Equal(t, "too long for all", outcome, "400 small big: rejected")
	unittest.Contains(t, "its error", got.body, "context_length_exceeded")
}

// With nothing to fall back on, a request is no worse off than if it had named the model.
func TestOnlyTargetReplaysALostEngine(t *testing.T) {
	w := start(t, 1, selectorOf("none", "big"), target("big"))
	outcome, got := w.selected("POST /v1/chat/completions", `{"model":"chat"}`, "X-Fault-big", "die")
	unittest.Equal(t, "outcome", outcome, "503 big")
	unittest.Contains(t, "body", got.body, "2 engines ended")
}

func TestSelectorNeverJoinsTwoAnswers(t *testing.T) {
	w := start(t, 2, selectorOf("none", "big", "small"), target("big"), target("small"))
	w.wake("big", "small")
	outcome, got := w.selected("POST /v1/chat/completions", `{"model":"chat","stream":true}`, "X-Fault-big", "die later")
	unittest.Equal(t, "outcome", outcome, "200 big")
	unittest.Contains(t, "the stream's end", got.body, `data: {"error"`)
	unittest.Equal(t, "has the stand-in's words", strings.Contains(got.body, "small"), false)
}

func TestHalfADocumentIsNoFirstByte(t *testing.T) {
	w := start(t, 2, selectorOf("none", "big", "small"), target("big"), target("small"))
	outcome, _ := w.selected("POST /v1/chat/completions", `{"model":"chat"}`, "X-Fault-big", "die later")
	unittest.Equal(t, "outcome", outcome, "200 small big: lost")
}

// An engine need not answer under the name that it was sent, and a stream may have no header to name the target.
func TestAnswerNamesTheTargetWhateverItsEngineSays(t *testing.T) {
	w := start(t, 1, selectorOf("", "big"), target("big"))
	for answer, want := range map[string]string{
		`{"id":"a", "model" : "/w/x.gguf","choices":[]}`: `{"id":"a", "model" : "big","choices":[]}`,
		`{"model":null}`: `{"model":"big"}`,
		`{"choices":[]}`: `{"model":"big","choices":[]}`,
		`{"type":"message_start","message":{"model":"x"}}`:         `{"type":"message_start","message":{"model":"big"}}`,
		`{"type":"response.completed","response":{"model":"x"}}`:   `{"type":"response.completed","response":{"model":"big"}}`,
		`{"content":[{"input":{"model":"own"}}],"model":"chat"}`:   `{"content":[{"input":{"model":"own"}}],"model":"big"}`,
		`{"type":"content_block_start","input":{"model":"Corsa"}}`: `{"type":"content_block_start","input":{"model":"Corsa"}}`,
		`[{"model":"own"}]`: `[{"model":"big"}]`,
	} {
		for _, fault := range []string{"", "chunks"} {
			got := w.call("POST /v1/completions", `{"model":"chat"}`, "X-Answer", answer, "X-Fault-big", fault)
			unittest.Equal(t, "a document "+fault, got.body, want)
		}
		got := w.call("POST /v1/completions", `{"model":"chat","stream":true}`, "X-Answer", answer)
		unittest.Equal(t, "a stream", got.body, "data: "+want+"\n\ndata: [DONE]\n\n")
	}
	const own = `{"model":"/w/x.gguf"}`
	unittest.Equal(t, "a direct request", w.call("POST /v1/completions", `{"model":"big"}`, "X-Answer", own).body, own)
}

func TestStandInAnswersUntilThePreferredModelIsAwake(t *testing.T) {
	big, release := held(t, "big")
	w := start(t, 2, selectorOf("", "big", "small"), big, target("small"))
	w.wake("small")
	unittest.Equal(t, "while big is cold", w.chat("one", 1), "200 small big: slow")
	release()
	for i := 0; w.chat(strconv.Itoa(i), 1) != "200 big"; i++ { // Only the wish can load it.
		time.Sleep(50 * time.Millisecond)
	}
	unittest.Equal(t, "a follow-up", w.chat("one", 3), "200 small big: conversation")
	unittest.Equal(t, "too long for the stand-in", w.chat("one", 5, "X-Fault-small", "400"), "200 big small: rejected")
	unittest.Equal(t, "the turn after that", w.chat("one", 7), "200 big")
}

func TestRequestLeavesAStartThatHangs(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	big, _ := held(t, "big")
	w := start(t, 2, selectorOf("1s", "big", "small"), big, target("small"))
	// The stream's first keep-alive comes once it has been queued for big, which is no colder than small.
	resp := w.open(t.Context(), "/v1/chat/completions", `{"model":"chat","stream":true}`)
	defer resp.Body.Close()
	w.wake("small")
	body, err := io.ReadAll(resp.Body)
	unittest.Contains(t, "ReadAll", err, "")
	unittest.Contains(t, "the stream", string(body), `"model":"small"`)
	unittest.Equal(t, "skipped", (<-w.used).Skipped.String(), "big: queued")
}

func TestEachTargetGetsOnlyItsOwnParameters(t *testing.T) {
	big, small := target("big"), target("small")
	big.StripParams, big.SetParams, big.DefaultParams = []string{"seed"}, map[string]any{"top_k": 1}, map[string]any{"top_p": 0.5}
	big.Aliases, big.Presets = []string{"big:hot"}, map[string]map[string]any{"big:hot": {"temperature": 2}}
	small.Aliases, small.Presets = []string{"small:cool"}, map[string]map[string]any{"small:cool": {"temperature": 0}}
	small.DefaultParams = map[string]any{"min_p": 0.1, "seed": 9}
	for _, size := range []int{10, 3 << 20} { // The second is spooled.
		w := start(t, 2, selectorOf("none", "big:hot", "small:cool"), big, small)
		body := `{"model":"chat","seed":7,"temperature":1,"prompt":"` + strings.Repeat("a", size) + `"}`
		outcome, got := w.selected("POST /v1/completions", body)
		unittest.Equal(t, "outcome", outcome, "200 big:hot")
		unittest.Contains(t, "big", got.body, fmt.Sprintf(`{"model":"own","prompt":%d,"temperature":2,"top_k":1,"top_p":0.5}`, size))
		outcome, got = w.selected("POST /v1/completions", body, "X-Fault-big", "die")
		unittest.Equal(t, "outcome", outcome, "200 small:cool big:hot: lost")
		unittest.Contains(t, "small", got.body, fmt.Sprintf(`{"min_p":0.1,"model":"own","prompt":%d,"seed":7,"temperature":0}`, size))
	}
}

// With the canary as the only awake model, the other conversations wait for their target.
func TestCanaryNeverExceedsItsShare(t *testing.T) {
	const conversations, share = 200, 10
	chat := selectorOf("0s", "big")
	chat.Split = map[string]int{"new": share}
	big, release := held(t, "big")
	w := start(t, 2, chat, big, target("new"))
	w.wake("new")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	for i := range conversations {
		go func() {
			body := fmt.Sprintf(`{"model":"chat","stream":true,"messages":[{"role":"user","content":"%d"}]}`, i)
			req, _ := http.NewRequestWithContext(ctx, http.MethodPost, w.url+"/v1/chat/completions", strings.NewReader(body))
			req.Header.Set("Authorization", "Bearer ann")
			if resp, err := http.DefaultClient.Do(req); err == nil {
				_, _ = io.Copy(io.Discard, resp.Body) // The usage tells.
				resp.Body.Close()
			}
		}()
	}
	for waiting := 0; waiting+len(w.used) < conversations; {
		all, _ := w.gateway.Endpoint.Statuses()
		waiting = all["big"].Waiting
		time.Sleep(10 * time.Millisecond)
	}
	release()
	whileAlone := map[string]int{}
	for range conversations {
		u := <-w.used
		whileAlone[u.Model+u.Error]++
	}
	whileBothAwake, afterAFailure := map[string]int{}, ""
	for i := range conversations {
		outcome := w.chat(strconv.Itoa(i), 1)
		if whileBothAwake[strings.TrimPrefix(outcome, "200 ")]++; outcome == "200 big" {
			afterAFailure = strconv.Itoa(i)
		}
	}
	t.Log(whileAlone, whileBothAwake)
	unittest.Equal(t, "the counts while it alone is awake", whileAlone, whileBothAwake)
	if n := whileAlone["new"]; n < conversations*share/200 || n > conversations*share*3/200 {
		t.Errorf("the canary got %d of %d conversations", n, conversations)
	}
	unittest.Equal(t, "it is no stand-in", w.chat(afterAFailure, 1, "X-Fault-big", "500"), "500 big")
}

func TestCanaryGetsItsShareOfRequestsThatBeginAlike(t *testing.T) {
	chat := selectorOf("none", "big")
	chat.Split = map[string]int{"new": 50}
	w := start(t, 2, chat, target("big"), target("new"))
	const reply = `,{"role":"assistant","content":"a"},`
	for what, format := range map[string]string{
		"worked examples": `"messages":[{"role":"user","content":"example"}` + reply + `{"role":"user","content":"%d"}`,
		"one cache key":   `"prompt_cache_key":"app","messages":[{"role":"user","content":"%d"}`,
		"pictures":        `"messages":[{"role":"user","content":[{"text":"Describe it"},{"image_url":{"url":"data:,%d"}}]}`,
	} {
		counts := map[string]int{}
		for i := range 60 {
			body := `{"model":"chat",` + fmt.Sprintf(format, i)
			first, _ := w.selected("POST /v1/chat/completions", body+"]}")
			next, _ := w.selected("POST /v1/chat/completions", body+reply+`{"role":"user","content":"Why?"}]}`)
			unittest.Equal(t, what+": a follow-up", next, first)
			counts[first]++
		}
		if n := counts["200 new"]; n < 18 || n > 42 {
			t.Errorf("%s: got %v", what, counts)
		}
	}
}

func TestFailingCanaryIsCounted(t *testing.T) {
	chat := selectorOf("", "big")
	chat.Split = map[string]int{"new": 100}
	w := start(t, 2, chat, target("big"), target("new"))
	w.wake("big", "new")
	unittest.Equal(t, "it works", w.chat("a", 1), "200 new")
	unittest.Equal(t, "it rejects", w.chat("b", 1, "X-Fault-new", "400"), "200 big new: rejected")
	unittest.Equal(t, "it fails", w.chat("c", 1, "X-Fault-new", "500"), "200 big new: failed")
}

func TestSelectorKeepsToTenantsAndKeys(t *testing.T) {
	big, small := target("big"), target("small")
	big.Tenants, small.Tenants = []string{"ann"}, []string{"ann", "bob"}
	w := start(t, 2, selectorOf("none", "big", "small"), big, small)
	unittest.Equal(t, "Ann", w.chat("a", 1), "200 big")
	unittest.Equal(t, "Bob", w.chat("a", 3, "Authorization", "Bearer bob"), "200 small")
	unittest.Equal(t, "Bob, after a failure", w.chat("a", 1, "Authorization", "Bearer bob", "X-Fault-small", "500"), "500 small")
	unittest.Equal(t, "a key for the selector", w.chat("a", 1, "X-Key-For", "chat"), "200 big")
	for _, c := range [][3]string{{"chat", "Authorization", "Bearer carol"}, {"chat", "X-Key-For", "big"}, {"big", "X-Key-For", "chat"}} {
		got := w.call("POST /v1/chat/completions", `{"model":"`+c[0]+`"}`, c[1], c[2])
		unittest.Equal(t, fmt.Sprint(c), got.status, http.StatusNotFound)
		unittest.Equal(t, "names another tenant's model", c[2] == "Bearer carol" && strings.Contains(got.body, "big"), false)
	}
}

// The model that answers a follow-up must not confirm a guess of somebody else's first message.
func TestConversationsKeepToTheirScope(t *testing.T) {
	w := start(t, 2, selectorOf("none", "big", "small"), target("big"), target("small"))
	w.wake("big", "small")
	for tenant, want := range map[string]string{"default": "200 big", "team": "200 small big: conversation"} {
		chat := func(key string, messages int, fault string) string {
			return w.chat("a secret", messages, "Authorization", "Bearer "+tenant, "X-Key", key, "X-Fault-big", fault)
		}
		unittest.Equal(t, "the first turn", chat("one", 1, "429"), "200 small big: failed")
		unittest.Equal(t, "another key of "+tenant, chat("two", 3, ""), want)
		unittest.Equal(t, "the same key", chat("one", 3, ""), "200 small big: conversation")
	}
}

func TestSelectorServesOnlyTextGeneration(t *testing.T) {
	w := start(t, 0, selectorOf("", "big"), target("big"))
	for _, route := range []string{
		"/v1/embeddings", "/v1/rerank", "/tokenize", "/v1/audio/speech", "/v1/images/generations", "/models/chat/v1/chat/completions",
	} {
		got := w.call("POST "+route, `{"model":"chat","input":"a"}`)
		unittest.Equal(t, route, got.status, http.StatusBadRequest)
		unittest.Contains(t, route, got.body, "name one of its targets")
	}
}

func TestStoredResponseStaysWithItsEngine(t *testing.T) {
	big, small := target("big"), target("small")
	w := start(t, 2, selectorOf("none", "big", "small"), big, small)
	w.wake("big", "small")
	const followUp = `{"model":"chat","previous_response_id":"resp_small","input":"b"}`
	outcome, _ := w.selected("POST /v1/responses", `{"model":"chat","input":"a"}`, "X-Fault-big", "429", "X-Key-For", "chat")
	unittest.Equal(t, "the first turn", outcome, "200 small big: failed")
	outcome, _ = w.selected("POST /v1/responses", followUp, "X-Key-For", "chat")
	unittest.Equal(t, "the second", outcome, "200 small")
	outcome, _ = w.selected("GET /v1/responses/resp_small", "", "X-Key-For", "chat")
	unittest.Equal(t, "fetched", outcome, "200 small")
	outcome, _ = w.selected("POST /v1/responses", followUp, "X-Fault-small", "429")
	unittest.Equal(t, "after a failure", outcome, "429 small")
	unittest.Equal(t, "another tenant", w.call("POST /v1/responses", followUp, "Authorization", "Bearer bob").status, http.StatusNotFound)

	w.gateway.Endpoint.ReplaceModels(resolvetest.Complete(selectorOf("none", "big"), big, small))
	unittest.Equal(t, "its target has left", w.call("POST /v1/responses", followUp).status, http.StatusNotFound)
	unittest.Equal(t, "fetched by the selector's key", w.call("GET /v1/responses/resp_small", "", "X-Key-For", "chat").status, http.StatusNotFound)
	unittest.Equal(t, "fetched by another", w.call("GET /v1/responses/resp_small", "").status, http.StatusOK)
}
