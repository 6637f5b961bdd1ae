package modelfile

import (
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/lazyregexp"
)

// setFamily sets info.Family to a hash of everything that an engine keeps when it reloads weights. Models with equal
// hashes can share an engine.
func (info *Info) setFamily(config object) error {
	if info.Quantized || info.Format != Safetensors { // Quantized weights cannot be reloaded, and pickles cannot be compared.
		return nil
	}
	traits := map[string]string{} // a hash of each property that must be equal, by the property's name
	hasTokenizer, err := addFileTraits(traits, info.Path)
	if err != nil || !hasTokenizer {
		return err
	}
	traits["config.json"] = digest(normalize(config))
	var layout [sha256.Size]byte // XOR of the tensors' hashes, so that their order does not matter
	for name, t := range info.tensors {
		sum := sha256.Sum256(fmt.Append(nil, name, " ", t.dtype, t.shape))
		subtle.XORBytes(layout[:], layout[:], sum[:])
	}
	traits["tensor names, shapes or types"] = hex.EncodeToString(layout[:])
	info.Family = digest(traits)
	return nil
}

var vocabularyOrCode = lazyregexp.New(`^((tokenizer|tekken|vocab)\.json|(vocab|merges)\.txt)$|\.(model|model\.v.*|tiktoken|py)$`)

// addFileTraits adds the tokenizer, the chat template, the sampling defaults and custom code.
func addFileTraits(traits map[string]string, dir string) (hasTokenizer bool, err error) {
	names, err := listNames(dir)
	if err != nil {
		return false, err
	}
	for _, name := range []string{
		"tokenizer_config.json", "special_tokens_map.json", "added_tokens.json", "generation_config.json", "chat_template.json",
		"preprocessor_config.json", "processor_config.json", "sentence_bert_config.json", "1_Pooling/config.json",
	} {
		o, err := readOptionalObject(filepath.Join(dir, name))
		if err != nil {
			return false, err
		}
		if template := o["chat_template"]; template != nil {
			traits["chat template"] = digest(template)
			delete(o, "chat_template")
		}
		o = normalize(o)
		if len(o) > 0 { // An absent file equals one without keys that matter.
			traits[name] = digest(o)
		}
	}
	if path := filepath.Join(dir, "chat_template.jinja"); exists(path) { // it overrides the other places
		template, err := readSmallFile(path)
		if err != nil {
			return false, err
		}
		traits["chat template"] = digest(string(template))
	}
	for _, name := range filter(names, vocabularyOrCode().MatchString) {
		if traits[name], err = parseFile(filepath.Join(dir, name), hashContent); err != nil {
			return false, err
		}
		hasTokenizer = hasTokenizer || filepath.Ext(name) != ".py"
	}
	return hasTokenizer, nil
}

// normalize drops the keys that only record how a model was trained or saved.
func normalize(o object) object {
	irrelevant := []string{
		"transformers_version", "transformers.js_config", "unsloth_version", "unsloth_fixed", "name_or_path", "tokenizer_file",
		"use_cache", "gradient_checkpointing", "initializer_range", "pretraining_tp", "padding_side",
	}
	o = maps.Clone(o)
	if dtype, ok := o["torch_dtype"]; ok { // renamed in Transformers 4.56
		o["dtype"] = dtype
		delete(o, "torch_dtype")
	}
	for key, value := range o {
		training := strings.HasSuffix(key, "dropout") || strings.HasSuffix(key, "_pdrop")
		if value == nil || training || strings.HasPrefix(key, "_") || slices.Contains(irrelevant, key) {
			delete(o, key)
		} else if strings.HasSuffix(key, "_config") && o.child(key) != nil {
			o[key] = normalize(o.child(key))
		}
	}
	return o
}

// digest hashes a JSON value. The order of keys does not matter.
func digest(value any) string {
	data, _ := json.Marshal(value) // it was decoded from JSON, or holds strings
	return fmt.Sprintf("%.16x", sha256.Sum256(data))
}

func hashContent(r *io.SectionReader) (string, error) {
	const maxBytes = 256 << 20
	if r.Size() > maxBytes {
		return "", fmt.Errorf("expected at most %d MiB, got %d MiB", maxBytes>>20, toMiB(r.Size()))
	}
	hash := sha256.New()
	_, err := io.Copy(hash, r)
	return hex.EncodeToString(hash.Sum(nil)), err
}
