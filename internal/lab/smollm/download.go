package smollm

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"

	"github.com/gpupool/gpupool/internal/fsutil"
)

// Repository is the model's id on Hugging Face. Its licence is Apache-2.0.
const Repository = "HuggingFaceTB/SmolLM2-135M-Instruct"

// Download fetches the model's three files (270 MB) from a Hugging Face endpoint into dir, unless they
// are there. Their checksums are pinned, so the rest of this package can trust them.
func Download(ctx context.Context, endpoint, dir string, log io.Writer) error {
	for _, file := range []struct{ name, sha256 string }{
		{"config.json", "8eb740e8bbe4cff95ea7b4588d17a2432deb16e8075bc5828ff7ba9be94d982a"},
		{"tokenizer.json", "9ca9acddb6525a194ec8ac7a87f24fbba7232a9a15ffa1af0c1224fcd888e47c"},
		{"model.safetensors", "5af571cbf074e6d21a03528d2330792e532ca608f24ac70a143f6b369968ab8c"},
	} {
		path := filepath.Join(dir, file.name)
		if _, err := os.Stat(path); err == nil {
			continue
		}
		url := strings.TrimSuffix(endpoint, "/") + "/" + Repository + "/resolve/main/" + file.name
		fmt.Fprintf(log, "downloading %s of %s\n", file.name, Repository)
		if err := downloadFile(ctx, url, path, file.sha256); err != nil {
			return fmt.Errorf("cannot download %s: %w; check the network, HTTPS_PROXY and HF_ENDPOINT", file.name, err)
		}
	}
	return nil
}

// downloadFile creates path only if the content has the expected checksum.
func downloadFile(ctx context.Context, url, path, checksum string) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, http.NoBody)
	if err != nil {
		return err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("expected 200 OK, got %s", response.Status)
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o750); err != nil {
		return err
	}
	return fsutil.Replace(path, 0o644, func(w io.Writer) error {
		hash := sha256.New()
		_, err := io.Copy(io.MultiWriter(w, hash), response.Body)
		if got := hex.EncodeToString(hash.Sum(nil)); err == nil && got != checksum {
			return fmt.Errorf("expected the SHA-256 %s, got %s", checksum, got)
		}
		return err
	})
}
