package web_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"
)

const engineCommand = "__engine"

const cannedAnswer = "Save on **SIGTERM**, and replace the file atomically:\n\n```python\ndef save(*_):\n" +
	"    torch.save(model.state_dict(), \"ckpt.tmp\")\n    os.replace(\"ckpt.tmp\", \"ckpt.pt\")\n\n" +
	"signal.signal(signal.SIGTERM, save)\n```\n\n1. Write to a temporary file.\n2. Rename it with `os.replace`."

// runCannedEngine gives every chat the same answer, in the format of OpenAI's API reference. TestModels uses llama.cpp.
func runCannedEngine(port string) error {
	const usage = `"usage":{"prompt_tokens":24,"completion_tokens":61}`
	fmt.Println("\x1b[32mINFO\x1b[0m the engine is ready")
	server := http.Server{Addr: "127.0.0.1:" + port, ReadHeaderTimeout: time.Minute, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if body, _ := io.ReadAll(r.Body); !strings.Contains(string(body), `"stream":true`) {
			w.Header().Set("Content-Type", "application/json")
			fmt.Fprintf(w, `{"data":[{"id":"canned"}],"choices":[{"message":{"content":"Hello"},"finish_reason":"stop"}],%s}`, usage)
			return
		}
		w.Header().Set("Content-Type", "text/event-stream")
		fmt.Fprintf(w, `data: {"choices":[{"delta":{"content":%q}}]}`+"\n\n", cannedAnswer)
		fmt.Fprintf(w, `data: {"choices":[{"delta":{},"finish_reason":"stop"}],%s}`+"\n\ndata: [DONE]\n\n", usage)
	})}
	return server.ListenAndServe()
}
