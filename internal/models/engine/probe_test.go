package engine

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestAnswersMatchDespiteNoise(t *testing.T) {
	tokens := func(token string) string {
		return `{"choices":[{"text":"` + token + `","logprobs":{"tokens":["` + token + `"],"top_logprobs":[{"a":-0.7,"b":-0.8,"c":-5}]}}]}`
	}
	vector := func(values string) string { return `{"data":[{"embedding":[` + values + `]}]}` }
	for pair, want := range map[[2]string]bool{
		{tokens("a"), tokens("a")}: true, {tokens("a"), tokens("b")}: true, {tokens("a"), tokens("c")}: false,
		{tokens("a"), tokens("!")}: false, {tokens("a"), "{}"}: false,
		{vector("0.6,0.8"), vector("0.61,0.79")}: true, {vector("0.6,0.8"), vector("0.9,0.4")}: false,
		{vector("0.6,0.8"), vector("null,null")}: false, {vector("0.6,0.8"), "{}"}: false,
	} {
		var a [2]Answer
		unittest.Contains(t, "JSON", json.Unmarshal([]byte("["+pair[0]+","+pair[1]+"]"), &a), "")
		unittest.Equal(t, pair[1], a[0].Matches(a[1]), want)
	}
}

func TestLoneVLLMSizesItsCacheFrom034(t *testing.T) {
	for version, want := range map[string]bool{"": false, "0.33.0": false, "0.34.0": true} {
		c, _ := vLLM().Prepare(Command{Args: []string{"/no/vllm"}}, Setup{Version: version, Memory: Memory{KVMiB: 1000, WholeGPU: true}})
		unittest.Equal(t, version, !strings.Contains(strings.Join(c.Args, " "), "--kv-cache-memory-bytes"), want)
	}
}

func TestProbeIsOneRequestWithOrWithoutLogprobs(t *testing.T) {
	for _, without := range []bool{false, true} {
		c, posts := stubEngine(t, nil)
		c.NoLogprobs = without
		_, err := c.Probe(t.Context(), Abilities{})
		if got := posts(); err != nil || len(got) != 1 || strings.Contains(got[0], "logprobs") == without {
			t.Errorf("NoLogprobs is %t: got %q, %v", without, got, err)
		}
	}
}
