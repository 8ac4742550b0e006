import org.testcontainers.containers.MinIOContainer;
import org.testcontainers.utility.DockerImageName;

/** Prints the container's URL and keys, and stops it at the end of the input. */
public class Example {
    public static void main(String[] arguments) throws Exception {
        // LINES OF THE MANUAL
        try (minio) {
            minio.start();
            System.out.println(String.join(" ", minio.getS3URL(), minio.getUserName(), minio.getPassword()));
            System.in.readAllBytes();
        }
    }
}
