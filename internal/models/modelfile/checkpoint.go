package modelfile

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/lazyregexp"
)

var eightBit = lazyregexp.New(`(?i)fp8|bits:8`)

// qwenReranker recognises Qwen3 rerankers by their path, because their files look like a chat model's.
var qwenReranker = lazyregexp.New(`(?i)Qwen3-Reranker[^/]*(/snapshots/\w+)?$`)

// Describe returns the parts of Info that a decoded config.json provides. Paths and weight sizes are left unset.
func Describe(config map[string]any) Info {
	c := newConfig(config)
	return Info{
		Architecture:  c.architecture(),
		ContextTokens: c.contextTokens(),
		Layers:        int(c.layers()),
		Heads:         int(c.heads()),
		Quantized:     c.quantized(),
		KV:            c.kvCache(),
		Experts:       c.textModel.firstPositiveInt("num_experts", "num_local_experts", "n_routed_experts"),
		ActiveExperts: c.textModel.firstPositiveInt("num_experts_per_tok"),
		FP8Cache:      declaresFP8Cache(c.root.child("quantization_config")) || declaresFP8Cache(c.textModel.child("quantization_config")),
		EightBit:      eightBit().MatchString(fmt.Sprint(c.root["quantization_config"])),
	}
}

// readCheckpoint reads a model in the layout of Hugging Face Transformers, whose weights are in files.
func readCheckpoint(dir, format string, files []string) (Info, error) {
	path := filepath.Join(dir, "config.json")
	if mistral := filepath.Join(dir, "params.json"); !exists(path) && exists(mistral) {
		path = mistral
	}
	root, err := readObject(path)
	if err != nil {
		return Info{}, err
	}
	info := Describe(root)
	info.Path = dir
	info.Format = format
	info.BOS = readBOS(dir)
	if root["quantization_config"] == nil { // Only then does vLLM read ModelOpt's own file (transformers_utils/config.py).
		settings, _ := readObject(filepath.Join(dir, "hf_quant_config.json")) // The engine reports a damaged one.
		info.FP8Cache = info.FP8Cache || declaresFP8Cache(settings)
	}
	switch {
	case strings.HasSuffix(info.Architecture, "ForSequenceClassification"), qwenReranker().MatchString(dir):
		info.Task = Rerank
	case info.KV.None() || exists(filepath.Join(dir, "1_Pooling")): // an encoder, or a sentence-transformers model
		info.Task = Embed
	}
	if err := info.readSentenceConfig(dir); err != nil {
		return Info{}, err
	}
	if err := info.measureWeights(root, files); err != nil {
		return Info{}, err
	}
	if err := info.setFamily(root); err != nil {
		return Info{}, err
	}
	return info, nil
}

// readSentenceConfig adds what the files of sentence-transformers say, if dir has them.
func (info *Info) readSentenceConfig(dir string) error {
	sentence, err := readOptionalObject(filepath.Join(dir, "sentence_bert_config.json"))
	if err != nil {
		return err
	}
	info.ContextTokens = cmp.Or(int(sentence.firstPositiveInt("max_seq_length")), info.ContextTokens)
	modalities, _ := sentence["modality_config"].(map[string]any)
	_, takesMessages := modalities["message"] // As get_sentence_transformers_chat_template_kwargs in vLLM 0.36 asks.
	if takesMessages && sentence["transformer_task"] == "sequence-classification" && exists(filepath.Join(dir, "modules.json")) {
		library, _ := readOptionalObject(filepath.Join(dir, "config_sentence_transformers.json")) // vLLM ignores a damaged one too.
		info.HasScoreTemplate = library.text("model_type") == "CrossEncoder"
	}
	return nil
}

// measureWeights sets the sizes that come from the weight files. root is the model's configuration.
func (info *Info) measureWeights(root object, files []string) (err error) {
	var bytes int64
	if info.Format == PyTorch {
		bytes, err = pyTorchBytes(files, newConfig(root).dtype() == "float32")
	} else {
		info.tensors, err = readTensors(files)
		bytes = loadedBytes(info.tensors, root["tie_word_embeddings"] == true)
	}
	if err != nil {
		return err
	}
	if bytes == 0 {
		return fmt.Errorf("%s: expected weights, got no tensor data; download it again", files[0])
	}
	info.WeightsMiB = toMiB(bytes)
	info.Tables = newConfig(root).tables(info.tensors)
	for _, t := range info.tensors { // map order is irrelevant: a maximum
		info.LargestTensorMiB = max(info.LargestTensorMiB, toMiB(t.bytes))
	}
	for _, file := range files {
		if stat, err := os.Stat(file); err == nil {
			info.LargestFileMiB = max(info.LargestFileMiB, toMiB(stat.Size()))
		}
	}
	return nil
}

func readTensors(files []string) (map[string]tensor, error) {
	all := map[string]tensor{}
	nameBytes := 0
	for _, file := range files {
		tensors, err := parseFile(file, parseSafetensors)
		if err != nil {
			return nil, err
		}
		maps.Copy(all, tensors)
		if err := checkTensors(file, all, tensors, &nameBytes); err != nil {
			return nil, err
		}
	}
	return all, nil
}

// checkTensors limits the number of a model's tensors and the total length of their names, to bound memory use. added
// holds the tensors of file, which are already in all. nameBytes is the running total.
func checkTensors(file string, all, added map[string]tensor, nameBytes *int) error {
	for name := range added { // map order is irrelevant: a sum
		*nameBytes += len(name)
	}
	if len(all) > maxTensors || *nameBytes > maxJSONBytes {
		return fmt.Errorf("%s: expected at most %d tensors in a model, with %d MiB of names, got more", file, maxTensors, maxJSONBytes>>20)
	}
	return nil
}

// loadedBytes sums the tensors' sizes in memory. It leaves out what vLLM skips: buffers that it computes itself, and
// the output layer if that is tied to the input embeddings.
func loadedBytes(tensors map[string]tensor, tied bool) (sum int64) {
	skipped := []string{".attn.bias", ".attn.masked_bias", ".inv_freq", ".position_ids"}
	if tied {
		skipped = append(skipped, "lm_head.weight")
	}
	for name, t := range tensors {
		if !slices.ContainsFunc(skipped, func(suffix string) bool { return strings.HasSuffix(name, suffix) }) {
			sum += t.loadedBytes()
		}
	}
	return sum
}

// pyTorchBytes estimates from file sizes, because the tensors are described by a pickle.
func pyTorchBytes(files []string, isFloat32 bool) (sum int64, err error) {
	for _, file := range files {
		size, err := parseFile(file, pyTorchSize)
		if err != nil {
			return 0, err
		}
		sum += size
	}
	if isFloat32 {
		sum /= 2 // Engines load float32 weights as 16-bit values.
	}
	return sum, nil
}

// pyTorchSize returns the size of a checkpoint file, which must be a complete zip archive, or the bare pickle of
// PyTorch before 1.6.
func pyTorchSize(r *io.SectionReader) (int64, error) {
	const zipTrailerBytes = 22 // torch.save writes no archive comment
	switch {
	case hasPrefix(r, "\x80"): // the first opcode of a pickle
	case !hasPrefix(r, "PK\x03\x04"): // the signature at the start of a zip archive
		return 0, errors.New("expected a PyTorch checkpoint, got another kind of file; download it again")
	// A complete archive ends with the end-of-central-directory record, which has this signature.
	case !hasPrefix(io.NewSectionReader(r, max(r.Size()-zipTrailerBytes, 0), zipTrailerBytes), "PK\x05\x06"):
		return 0, errors.New("truncated: the end of the archive is missing; download it again")
	}
	return r.Size(), nil
}

// ChatTemplate returns the chat templates of the checkpoint in a directory, or "" if it has none.
func ChatTemplate(dir string) string {
	if template, err := readSmallFile(filepath.Join(dir, "chat_template.jinja")); err == nil {
		return string(template)
	}
	for _, name := range []string{"chat_template.json", "tokenizer_config.json"} {
		if o, _ := readObject(filepath.Join(dir, name)); o["chat_template"] != nil { // Read reports the errors.
			return fmt.Sprint(o["chat_template"])
		}
	}
	// Mistral's tokenizer has its template built in. Return just the marker that identifies its tool-call format.
	return pick(exists(filepath.Join(dir, "tekken.json")), "[TOOL_CALLS]", "")
}

// readBOS returns Info.BOS. Many tokenizers name a BOS token that their model never saw, so the chat template must use it too.
func readBOS(dir string) string {
	tokenizer, _ := readObject(filepath.Join(dir, "tokenizer_config.json")) // Either file may be absent.
	special, _ := readObject(filepath.Join(dir, "special_tokens_map.json"))
	token := func(key string) string {
		return cmp.Or(tokenizer.text(key), tokenizer.child(key).text("content"), special.text(key), special.child(key).text("content"))
	}
	const maxTokenBytes = 64
	switch bos, template := token("bos_token"), ChatTemplate(dir); {
	case tokenizer["add_bos_token"] == true || len(bos) > maxTokenBytes:
		return ""
	case bos == "<bos>": // Gemma needs it, whatever its template.
		return bos
	case template == "":
		return pick(bos != token("eos_token"), bos, "")
	default:
		return pick(strings.Contains(template, "bos_token") || strings.HasPrefix(template, bos), bos, "")
	}
}
