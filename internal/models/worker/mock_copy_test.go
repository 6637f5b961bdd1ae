package worker

import (
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/models/engine"
)

type copyRequest struct {
	Prompt    string
	Stream    bool
	MaxTokens int    `json:"max_tokens"`
	IgnoreEOS bool   `json:"ignore_eos"`
	Salt      string `json:"cache_salt"`
}

// copyWords continues a prompt as a language model does: after each word comes the one that followed it before. A stream
// waits after a few words until the engine has slept and woken, so that no test depends on speed.
func (m *mockEngine) copyWords(w http.ResponseWriter, r *http.Request, req copyRequest) {
	const pausedAt = 5
	m.mu.Lock()
	m.requests++
	sleeps, fault := m.sleeps, m.fault
	m.mu.Unlock()
	defer func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.requests--
	}()
	prompt := strings.Split(req.Prompt, " ") // A newline stays with its word.
	word, text := prompt[len(prompt)-1], ""
	for i := range req.MaxTokens {
		last := word
		word = prompt[slices.Index(prompt, word)+1]
		if fault == "thinks" || fault == "stops copying" && i > pausedAt {
			word = "hmm"
		}
		if req.Stream && i == pausedAt {
			if engine.Poll(r.Context(), func() (bool, error) {
				m.mu.Lock()
				defer m.mu.Unlock()
				return m.sleeps > sleeps && !m.asleep && !m.paused, nil
			}) != nil {
				return
			}
			switch fault {
			case "loses a token": // vLLM issue 42043
				continue
			case "repeats a token":
				word = last
			case "erased cache": // as without the reset in sleep (vllm/v1/engine/core.py)
				word, fault = "hmm", "thinks"
			case "aborts": // retract_all in sglang/srt/managers/schedule_batch.py
				return
			}
		}
		if text += " " + word; req.Stream {
			fmt.Fprintf(w, "data: {\"choices\":[{\"text\":%q}]}\n\n", " "+word)
			http.NewResponseController(w).Flush() //nolint:errcheck // The client has left.
		}
	}
	if req.Stream {
		fmt.Fprint(w, "data: {\"choices\":[{\"finish_reason\":\"length\"}]}\n\ndata: [DONE]\n\n")
		return
	}
	fmt.Fprintf(w, `{"choices":[{"text":%q}]}`, text)
}
