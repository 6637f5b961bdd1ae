package copier

import "fmt"

const (
	endToken = 256 // It follows the bytes.
	endText  = "<|im_end|>"

	// tokenCount leaves the rest of a model's vocabulary without text, as real checkpoints do with their padding.
	tokenCount = 8192
)

// byteSymbols returns the printable characters that stand for the bytes in a byte-level BPE (GPT-2's bytes_to_unicode).
func byteSymbols() (symbols [256]string) {
	next := rune(256)
	for b := range rune(256) {
		if b > ' ' && b < 0x7f || b > 0xa0 && b != 0xad {
			symbols[b] = string(b)
		} else {
			symbols[b] = string(next)
			next++
		}
	}
	return symbols
}

// tokenizer returns a byte-level BPE, in the format of Hugging Face's tokenizers. It merges a space with the beginning
// of any of the words. The circuit tells positions apart by one token, so a word must not share one with another.
func tokenizer(words []string) object {
	symbols := byteSymbols()
	vocabulary := map[string]int{endText: endToken}
	for b, symbol := range symbols {
		vocabulary[symbol] = b
	}
	merges := [][2]string{}
	for _, word := range words {
		token := symbols[' ']
		for _, b := range []byte(word) {
			if _, isKnown := vocabulary[token+symbols[b]]; !isKnown {
				merges = append(merges, [2]string{token, symbols[b]})
				vocabulary[token+symbols[b]] = len(vocabulary)
			}
			token += symbols[b]
		}
	}
	for id := len(vocabulary); id < tokenCount; id++ {
		vocabulary[fmt.Sprint(symbols[' '], "#", id)] = id
	}
	byteLevel := object{"type": "ByteLevel", "add_prefix_space": false, "trim_offsets": false, "use_regex": true}
	return object{
		"version": "1.0", "pre_tokenizer": byteLevel, "decoder": byteLevel,
		"model": object{"type": "BPE", "vocab": vocabulary, "merges": merges},
		"added_tokens": []object{{
			"id": endToken, "content": endText, "special": true, "single_word": false, "lstrip": false, "rstrip": false, "normalized": false,
		}},
	}
}

func tokenizerConfig() object {
	return object{
		"tokenizer_class": "PreTrainedTokenizerFast", "eos_token": endText, "clean_up_tokenization_spaces": false,
		"chat_template": "{% for message in messages %}{{ message.role }}: {{ message.content }}\n{% endfor %}assistant:",
	}
}
