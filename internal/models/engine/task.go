package engine

import (
	"cmp"
	"context"
	"errors"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/lazyregexp"
	"github.com/gpupool/gpupool/internal/models/modelfile"
)

// kindRoutes pairs each kind of model with the route on which it is probed, in the order in which routes are tried.
func kindRoutes() [][2]string {
	return [][2]string{
		{apitype.KindChat, chatRoute}, {apitype.KindCompletion, completionRoute},
		{apitype.KindEmbedding, "/v1/embeddings"}, {apitype.KindReranking, "/v1/rerank"},
	}
}

// RouteOf returns the one of ProbeRoutes on which a kind of model answers, or "".
func RouteOf(modelKind string) string {
	for _, pair := range kindRoutes() {
		if pair[0] == modelKind {
			return pair[1]
		}
	}
	return ""
}

// ModelKindOf is the inverse of RouteOf.
func ModelKindOf(route string) string {
	for _, pair := range kindRoutes() {
		if pair[1] == route {
			return pair[0]
		}
	}
	return ""
}

// GuessModelKind tells a model's kind from its command and its files, which may be zero. It returns "" if neither tells.
func (k Kind) GuessModelKind(command, env []string, files modelfile.Info) string {
	args, _ := k.Unwrap(command, env)
	if !k.IsKnown() || IsScript(args) {
		return ""
	}
	f := parseFlags(args, k.isProgram)
	task := cmp.Or(f.value("--convert"), f.value("--task"), f.value("--runner")) // vLLM's
	switch {
	case f.has("--rerank|ing"), task == "score", task == "classify", files.Task == modelfile.Rerank:
		return apitype.KindReranking
	case strings.Contains(files.Architecture, "Whisper"), task == "transcription":
		return apitype.KindTranscription
	case f.has("--embedding|s", "--is-embedding"), task == "pooling", strings.HasPrefix(task, "embed"), files.Task != modelfile.Generate:
		return apitype.KindEmbedding
	case files.Path != "":
		return apitype.KindChat
	}
	return ""
}

// EmbeddingEnv returns the variables that a command lacks to serve embeddings. files may be zero. A script gets none,
// because it may have chosen a mode.
func (k Kind) EmbeddingEnv(command, env []string, files modelfile.Info) []string {
	args, env := k.Unwrap(command, env)
	if k.embeddingEnv == nil || IsScript(args) || findProgram(args, k.isProgram) < 0 {
		return nil
	}
	return k.embeddingEnv(parseFlags(args, k.isProgram), env, files)
}

// ContextTokens returns the context length that an engine lists, or 0.
func (c *Client) ContextTokens(ctx context.Context) int {
	var list struct {
		Data []struct {
			MaxModelLen int `json:"max_model_len"` // vLLM and SGLang
			Meta        struct {
				Context int `json:"n_ctx"`
			} `json:"meta"` // llama.cpp
		} `json:"data"`
	}
	if c.getJSON(ctx, "/v1/models", &list) != nil || len(list.Data) == 0 {
		return 0
	}
	return cmp.Or(list.Data[0].MaxModelLen, list.Data[0].Meta.Context)
}

// ErrNoScoreTemplate says that a reranker would get its query and document without the prompt that it was trained with.
var ErrNoScoreTemplate = errors.New("the original Qwen3-Reranker gives wrong scores without its template: add the flag --chat-template FILE, " +
	"with examples/pooling/score/template/qwen3_reranker.jinja from vLLM's repository, or qwen3_vl_reranker.jinja for Qwen3-VL")

var originalReranker = lazyregexp.New(`is_original_qwen3_reranker\W+(?i:true)`)

// LacksScoreTemplate reports whether ErrNoScoreTemplate applies. vLLM only logs a warning then (pooling/scoring/io_processor.py).
func (k Kind) LacksScoreTemplate(command, env []string, files modelfile.Info) bool {
	args, _ := k.Unwrap(command, env)
	if !originalReranker().MatchString(strings.Join(args, " ")) || files.HasScoreTemplate || IsScript(args) {
		return false
	}
	return !parseFlags(args, k.isProgram).has("--chat-template", "--config")
}
