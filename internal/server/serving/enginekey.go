package serving

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/gpupool/gpupool/internal/server/datadir"
)

// secretFile in the data directory encrypts the engines' API keys in the journal.
const secretFile = "engine-secret"

// keySeal encrypts and decrypts engines' keys.
type keySeal struct {
	secret []byte
	aead   cipher.AEAD
}

// EngineSecret reads the secret, or makes it from the admin token. Servers that share a journal share that
// token, so a new leader can reach the running engines. The file keeps the secret across rotations.
func EngineSecret(dataDir string, log *slog.Logger) []byte {
	// Replicas on Kubernetes are handed the token, and have a volume each, whose files could differ.
	if token := datadir.Credential(datadir.AdminToken); token != "" && datadir.Credential(datadir.InstallationFile) != "" {
		return []byte(hash([]byte("engine keys "), []byte(token)))
	}
	path := filepath.Join(dataDir, secretFile)
	secret, err := os.ReadFile(path)
	if err != nil {
		token, noToken := os.ReadFile(filepath.Join(dataDir, datadir.AdminToken))
		if noToken != nil {
			token = []byte(rand.Text())
		}
		secret = []byte(hash([]byte("engine keys "), bytes.TrimSpace(token)))
		if dataDir != "" {
			if err := datadir.Write(path, secret); err != nil {
				log.Warn("cannot save the secret of engines' keys, so engines restart after the admin token is rotated", "err", err)
			}
		}
	}
	return secret
}

func openSeal(dataDir string, log *slog.Logger) keySeal {
	secret := EngineSecret(dataDir, log)
	key := sha256.Sum256(secret)
	block, _ := aes.NewCipher(key[:]) // The key has a valid size.
	aead, _ := cipher.NewGCMWithRandomNonce(block)
	return keySeal{secret, aead}
}

func hash(a, b []byte) string {
	sum := sha256.Sum256(append(bytes.Clone(a), b...))
	return hex.EncodeToString(sum[:])
}

func (s keySeal) seal(key string) []byte { return s.aead.Seal(nil, nil, []byte(key), nil) } //nolint:gosec // NewGCMWithRandomNonce draws the nonce.

// open returns another key if the secret was lost. Engines are then restarted with that.
func (s keySeal) open(sealed []byte) string {
	key, err := s.aead.Open(nil, nil, sealed, nil)
	if err != nil {
		return hash(s.secret, sealed)
	}
	return string(key)
}
