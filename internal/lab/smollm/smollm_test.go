package smollm

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func bfloat16(values ...float32) (data []byte) {
	for _, v := range values {
		data = binary.LittleEndian.AppendUint16(data, uint16(math.Float32bits(v)>>16))
	}
	return data
}

// writeCountingModel writes a model with one-hot embeddings, whose MLP maps each token to the next and
// the last to the end of the turn. After the prompt's newline it says " hi" and "é", in two bytes.
func writeCountingModel(t *testing.T) string {
	t.Helper()
	const size = 8
	header, data := object{}, []byte{}
	add := func(name string, shift int, value float32) {
		values := make([]float32, size*size)
		for i := range size {
			values[(i+shift)%size*size+i] = value
		}
		if strings.HasSuffix(name, "norm") {
			values = slices.Repeat([]float32{value}, size)
		}
		header["model."+name+".weight"] = object{"dtype": "BF16", "shape": []int{size}, "data_offsets": []int{len(data), len(data) + 2*len(values)}}
		data = append(data, bfloat16(values...)...)
	}
	add("embed_tokens", 0, 1)
	add("norm", 0, 1)
	for name := range strings.FieldsSeq("input_layernorm post_attention_layernorm mlp.gate_proj mlp.up_proj self_attn.q_proj self_attn.k_proj self_attn.v_proj") {
		add("layers.0."+name, 0, 1)
	}
	add("layers.0.self_attn.o_proj", 0, 0)
	add("layers.0.mlp.down_proj", 1, 1)
	encoded, err := json.Marshal(header)
	must(t, err)
	dir := t.TempDir()
	for name, content := range map[string]string{
		"model.safetensors": string(slices.Concat(binary.LittleEndian.AppendUint64(nil, uint64(len(encoded))), encoded, data)),
		"tokenizer.json":    `{"model": {"vocab": {"h": 2, "Ġ": 3, "Ċ": 4, "Ġhi": 5, "Ã": 6, "©": 7}, "merges": ["h i", "Ġ h", "Ġ hi"]}}`,
		"config.json": `{"num_hidden_layers": 1, "hidden_size": 8, "num_attention_heads": 2, "num_key_value_heads": 2,
			"rms_norm_eps": 1e-5, "rope_theta": 100, "bos_token_id": 1, "eos_token_id": 0}`,
	} {
		must(t, os.WriteFile(filepath.Join(dir, name), []byte(content), 0o644))
	}
	return dir
}

func TestChat(t *testing.T) {
	m, err := Load(writeCountingModel(t))
	must(t, err)
	if got := m.tokenizer.encode("h hié\n"); !slices.Equal(got, []int{2, 5, 6, 7, 4}) {
		t.Errorf("got the tokens %v", got)
	}
	const messages = `"messages": [{"role": "user", "content": "h"}]`
	for request, want := range map[string][]string{
		`{` + messages + `}`:                  {`"content":" hié"`, `"finish_reason":"stop"`, `"completion_tokens":3`},
		`{"max_tokens": 1, ` + messages + `}`: {`"content":" hi"`, `"finish_reason":"length"`},
		`{"stream": true, ` + messages + `}`:  {`"content":" hi"`, `"content":"é"`, "data: [DONE]\n\n"},
		`{}`:                                  {`"error"`},
	} {
		response := httptest.NewRecorder()
		m.Handler().ServeHTTP(response, httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/v1/chat/completions", strings.NewReader(request)))
		for _, part := range want {
			if !strings.Contains(response.Body.String(), part) {
				t.Errorf("%s: got %s, want %s in it", request, response.Body, part)
			}
		}
	}
}

func TestAttention(t *testing.T) {
	m := &Model{config: config{Hidden: 4, Heads: 2, KVHeads: 1, Theta: 100}}
	cache := &kvCache{keys: [][]float32{{1, 0}, {0, 1}}, values: [][]float32{{2, 0}, {0, 4}}}
	// The first head looks only at the second token; the other weighs both alike.
	if got := m.attend([]float32{0, 1000, 0, 0}, cache); !slices.Equal(got, []float32{0, 4, 1, 2}) {
		t.Errorf("attention gave %v", got)
	}
	sin, cos := float32(math.Sin(1)), float32(math.Cos(1))
	if got := m.rotate([]float32{1, 0, 0, 1}, 1); !slices.Equal(got, []float32{cos, sin, -sin, cos}) {
		t.Errorf("rotation gave %v", got)
	}
}

func TestLoadNamesATruncatedFile(t *testing.T) {
	dir := writeCountingModel(t)
	path := filepath.Join(dir, "model.safetensors")
	stat, err := os.Stat(path)
	must(t, err)
	for _, size := range []int64{stat.Size() - 1, 20, 0} {
		must(t, os.Truncate(path, size))
		if _, err := Load(dir); err == nil || !strings.Contains(err.Error(), path) {
			t.Errorf("with %d bytes: got %v", size, err)
		}
	}
}

func TestDownloadKeepsOnlyVerifiedFiles(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, strings.Repeat("other", 200)) }))
	defer server.Close()
	dir := t.TempDir()
	err := Download(t.Context(), server.URL, dir, io.Discard)
	if left, _ := os.ReadDir(dir); err == nil || !strings.Contains(err.Error(), "config.json arrived damaged") || len(left) > 0 {
		t.Errorf("with other content: got %v, and the files %v", err, left)
	}
}
