import org.testcontainers.containers.MinIOContainer;
import org.testcontainers.utility.DockerImageName;

/** Prints the container's URL and keys, and stops it at the end of the input. */
void main() throws IOException {
    // LINES OF THE MANUAL
    try (minio) {
        minio.start();
        IO.println(String.join(" ", minio.getS3URL(), minio.getUserName(), minio.getPassword()));
        System.in.readAllBytes();
    }
}
