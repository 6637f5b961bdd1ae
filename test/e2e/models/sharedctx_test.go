package models

import (
	"bufio"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"

	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/unittest"
	"github.com/gpupool/gpupool/test/harness"
)

// digits returns a table with a token for each of its 400 bytes.
func digits(first int) (table string) {
	for n := range 80 {
		table += fmt.Sprint(first+n, ",")
	}
	return table
}

// read returns a response. It calls onLine, if set, with the number of each line.
func (c cacheCaller) read(route string, request map[string]any, onLine func(int)) string {
	request["model"], request["ignore_eos"] = "chat", true
	body, err := c.open(c.t.Context(), http.MethodPost, route, request)
	if err != nil {
		return err.Error()
	}
	defer body.Close()
	var text strings.Builder
	for n, lines := 0, bufio.NewScanner(body); lines.Scan(); n++ {
		text.WriteString(lines.Text())
		if onLine != nil {
			onLine(n)
		}
	}
	return text.String()
}

func wantAnswer(t *testing.T, what, response, sign string) {
	t.Helper()
	if !strings.Contains(response, sign) || strings.Contains(response, `"error"`) {
		t.Errorf("%s: want %s, got …%s", what, sign, response[max(len(response)-500, 0):])
	}
}

func TestLlamaCPPSharesItsContext(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	program, file := hosttest.CutModel(t)
	ctx, s := t.Context(), harness.Serve(t, "1xH100-80GB")
	setContext := func(tokens string) {
		s.MustRun("models", "add", "chat", "--gpus", "1", "--engine", "llama.cpp", "--", program, "-m", file, "--port", "$PORT", "-c", tokens, "-t", "1")
		s.MustRun("models", "load", "chat")
	}
	setContext("768")
	ann, bob := newCacheCaller(ctx, t, s, "ann"), newCacheCaller(ctx, t, s, "bob")

	// Either table fits, and the scheduler takes each for a quarter of its length. The first round has one scope.
	for i, route := range []string{"/v1/completions", "/v1/chat/completions", "/v1/responses", "/v1/messages"} {
		var both sync.WaitGroup
		for j, c := range []cacheCaller{ann, []cacheCaller{ann, bob}[i%2]} {
			table := digits(1000*(i+1) + 5000*j)
			request := map[string]any{"stream": true, "max_tokens": 10}
			switch route {
			case "/v1/completions":
				request["prompt"] = table
			case "/v1/responses":
				request["input"], request["max_output_tokens"] = table, 10
			default:
				request["messages"] = []map[string]string{{"role": "user", "content": table}}
			}
			both.Go(func() { wantAnswer(t, route, c.read(route, request, nil), "data: ") })
		}
		both.Wait()
	}

	// Neither answer has a limit. Ann's fills the context, and Bob's begins beside it.
	s.MustRun("models", "remove", "chat")
	setContext("1280")
	ann.hits("/v1/completions", "Hello")
	bob.hits("/v1/completions", "Hello") // The engine is replaced for its second scope.
	beside := func(younger map[string]any) (response string) {
		var bobs sync.WaitGroup
		elder := ann.read("/v1/completions", map[string]any{"prompt": "Once", "stream": true}, func(line int) {
			if line == 0 {
				bobs.Go(func() { response = bob.read("/v1/completions", younger, nil) })
			}
		})
		bobs.Wait()
		wantAnswer(t, "the older answer", elder, `"finish_reason":"length"`)
		return response
	}
	stream := beside(map[string]any{"prompt": "Twice", "stream": true})
	unittest.Contains(t, "the younger stream", stream[max(len(stream)-500, 0):], "so this one was ended")
	if events := strings.Count(stream, "data: "); events < 300 {
		t.Errorf("the younger stream had only %d events beside the older", events)
	}
	wantAnswer(t, "the younger request that does not stream", beside(map[string]any{"prompt": "Twice"}), `"total_tokens":1280`)
	unittest.Equal(t, "overflows", strings.Count(s.MustRun("models", "logs", "chat"), "Context size has been exceeded"), 0)
}
