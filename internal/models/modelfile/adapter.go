package modelfile

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

const adapterConfigName = "adapter_config.json"

// AdapterInfo describes a LoRA adapter.
type AdapterInfo struct {
	Format  string // of its weights; Safetensors and PyTorch are PEFT directories
	Rank    int    // the largest of any module
	Warning string // a possible problem that is not serious enough to reject the adapter
}

// ReadAdapter describes the adapter at path, a PEFT directory or a GGUF file, and checks that it fits
// base. With a zero base it checks only the adapter itself.
func ReadAdapter(path string, base Info) (AdapterInfo, error) {
	stat, err := os.Stat(path)
	if err != nil {
		return AdapterInfo{}, fileError(path, err)
	}
	if stat.IsDir() {
		return readPEFT(path, base)
	}
	if strings.HasPrefix(filepath.Base(path), "adapter_") && filepath.Ext(path) != ".gguf" {
		return AdapterInfo{}, fmt.Errorf("%s: expected a PEFT directory, got one of its files; name %s", path, filepath.Dir(path))
	}
	return readGGUFAdapter(path, base)
}

// readPEFT reads an adapter directory that was saved by Hugging Face's PEFT library.
func readPEFT(dir string, base Info) (AdapterInfo, error) {
	configPath := filepath.Join(dir, adapterConfigName)
	c, err := readObject(configPath)
	if err != nil {
		return AdapterInfo{}, err
	}
	if kind := c.text("peft_type"); (kind != "" && kind != "LORA") || c.firstPositiveInt("r") == 0 {
		return AdapterInfo{}, fmt.Errorf("%s: expected peft_type LORA and a rank r, got %q and %v", configPath, kind, c["r"])
	}
	if base.Format == GGUF {
		return AdapterInfo{}, fmt.Errorf("%s: expected a GGUF adapter for %s, got a PEFT directory; "+
			"convert it with llama.cpp's convert_lora_to_gguf.py", dir, base.Path)
	}
	class := c.child("auto_mapping").text("base_model_class")
	if strings.HasSuffix(class, "ForCausalLM") && strings.HasSuffix(base.Architecture, "ForCausalLM") && class != base.Architecture {
		return AdapterInfo{}, wrongBase(configPath, base, fmt.Errorf("expected the architecture %s, got %s", base.Architecture, class))
	}
	info := AdapterInfo{Format: Safetensors, Rank: int(c.firstPositiveInt("r")), Warning: peftWarning(c, base)}
	patterns := c.child("rank_pattern")
	for module := range patterns {
		info.Rank = max(info.Rank, int(patterns.firstPositiveInt(module)))
	}
	weights := filepath.Join(dir, "adapter_model.safetensors")
	if pickled := filepath.Join(dir, "adapter_model.bin"); !exists(weights) && exists(pickled) {
		if _, err := parseFile(pickled, pyTorchSize); err != nil {
			return AdapterInfo{}, err
		}
		info.Format = PyTorch
		return info, nil
	}
	tensors, err := parseFile(weights, parseSafetensors)
	if err != nil {
		return AdapterInfo{}, err
	}
	l := lora{tensors: tensors, transposed: c["fan_in_fan_out"] == true, allLayers: targetsAllLayers(c)}
	return l.describe(info, weights, base)
}

// targetsAllLayers tells whether PEFT was told to adapt its target modules in every layer.
func targetsAllLayers(c object) bool {
	targets := c.list("target_modules")                                // a string in its place is a regular expression
	numbered := strings.ContainsAny(fmt.Sprint(targets), "0123456789") // as in layers.3.q_proj
	return len(targets) > 0 && !numbered && c["layers_to_transform"] == nil && c["exclude_modules"] == nil
}

func peftWarning(c object, base Info) string {
	var warnings []string
	trainedOn := c.text("base_model_name_or_path")
	name := strings.ToLower(filepath.Base(trainedOn))
	sameBase := name == strings.ToLower(filepath.Base(base.source)) || trainedOn == base.Path
	if trainedOn != "" && base.Path != "" && !sameBase {
		warnings = append(warnings, fmt.Sprintf("the adapter was trained on %s, and the base model is %s", trainedOn, base.source))
	}
	if c["use_dora"] == true || len(c.list("modules_to_save")) > 0 {
		warnings = append(warnings, "the adapter sets use_dora or modules_to_save, which engines may refuse")
	}
	return strings.Join(warnings, "; ")
}

func readGGUFAdapter(path string, base Info) (AdapterInfo, error) {
	h, err := parseFile(path, parseGGUF)
	switch {
	case err != nil:
		return AdapterInfo{}, err
	case h.metadata.text("general.type") != "adapter" || h.metadata.text("adapter.type") != "lora":
		return AdapterInfo{}, fmt.Errorf("%s: expected a LoRA adapter, got a GGUF file of type %q", path, h.metadata.text("general.type"))
	case base.Format != "" && base.Format != GGUF:
		return AdapterInfo{}, fmt.Errorf("%s: expected a PEFT directory for %s, got a GGUF adapter, which needs a GGUF base model",
			path, base.Path)
	case base.Format == GGUF && h.architecture() != base.Architecture:
		return AdapterInfo{}, wrongBase(path, base, fmt.Errorf("expected the architecture %s, got %s", base.Architecture, h.architecture()))
	}
	return lora{tensors: h.tensors}.describe(AdapterInfo{Format: GGUF}, path, base)
}

func wrongBase(file string, base Info, mismatch error) error {
	return fmt.Errorf("%s: not an adapter for %s: %w; choose the base model that it was trained on", file, base.source, mismatch)
}
