// Thanos's storage library with SSE-KMS: small and multipart uploads, with and without an encryption
// context, then ranges, attributes, a listing and deletion.
package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"net/url"
	"os"
	"runtime/debug"
	"slices"
	"strings"

	"github.com/go-kit/log"
	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/thanos-io/objstore"
	"github.com/thanos-io/objstore/providers/s3"
)

const partBytes = 5 << 20

func check(condition bool, what string) {
	if !condition {
		fmt.Fprintln(os.Stderr, "not so:", what)
		os.Exit(1)
	}
}

func must(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func value[T any](result T, err error) T {
	must(err)
	return result
}

func read(body io.ReadCloser, err error) []byte {
	must(err)
	defer body.Close()
	return value(io.ReadAll(body))
}

func main() {
	ctx := context.Background()
	endpoint := value(url.Parse(os.Getenv("SOS_ENDPOINT")))
	config := s3.DefaultConfig
	config.Bucket = os.Getenv("SOS_BUCKET")
	config.Endpoint = endpoint.Host
	config.Insecure = endpoint.Scheme == "http"
	config.AccessKey = os.Getenv("AWS_ACCESS_KEY_ID")
	config.SecretKey = os.Getenv("AWS_SECRET_ACCESS_KEY")
	// Without a region, minio-go asks for the bucket's location, and does not retry that after a 503.
	config.Region = os.Getenv("AWS_REGION")
	config.PartSize = partBytes
	// Without keys, the library would ask the instance metadata service.
	check(config.AccessKey != "" && config.SecretKey != "", "the environment has keys")

	// The library can neither create a bucket nor report an object's encryption.
	owner := value(minio.New(config.Endpoint, &minio.Options{
		Creds:  credentials.NewStaticV4(config.AccessKey, config.SecretKey, ""),
		Region: config.Region,
		Secure: !config.Insecure,
	}))
	must(owner.MakeBucket(ctx, config.Bucket, minio.MakeBucketOptions{}))

	chunks := make([]byte, 2*partBytes+1000)
	rand.Read(chunks)
	files := map[string][]byte{"block/chunks/000001": chunks, "block/meta.json": []byte(`{"version": 1}`)}
	for _, encryptionContext := range []map[string]string{nil, {"tenant": "Zürich", "team": "metrics"}} {
		config.SSEConfig = s3.SSEConfig{Type: s3.SSEKMS, KMSKeyID: "sos", KMSEncryptionContext: encryptionContext}
		bucket := value(s3.NewBucketWithConfig(log.NewNopLogger(), config, "sidecar", nil))
		for name, data := range files {
			must(bucket.Upload(ctx, name, bytes.NewReader(data)))
			check(bytes.Equal(read(bucket.Get(ctx, name)), data), name+" has its bytes")
			check(bytes.Equal(read(bucket.GetRange(ctx, name, 3, 5)), data[3:8]), "a range of "+name)
			check(value(bucket.Attributes(ctx, name)).Size == int64(len(data)), "the size of "+name)
			stored := value(owner.StatObject(ctx, config.Bucket, name, minio.StatObjectOptions{}))
			check(stored.Metadata.Get("X-Amz-Server-Side-Encryption") == "aws:kms", name+" has aws:kms")
			check(strings.HasSuffix(stored.ETag, "-3") == (len(data) > partBytes), "the parts of "+name)
		}
		var listed []string
		must(bucket.Iter(ctx, "block/", func(name string) error {
			listed = append(listed, name)
			return nil
		}, objstore.WithRecursiveIter()))
		check(slices.Equal(listed, []string{"block/chunks/000001", "block/meta.json"}), "the listing")
		for name := range files {
			must(bucket.Delete(ctx, name))
			check(!value(bucket.Exists(ctx, name)), name+" is deleted")
		}
	}

	build, _ := debug.ReadBuildInfo()
	for _, module := range build.Deps {
		if module.Path == "github.com/thanos-io/objstore" {
			fmt.Println(module.Version)
		}
	}
}
