import java.io.ByteArrayInputStream;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublisher;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse.BodyHandlers;

/**
 * Writes values with the JDK's own client as it comes, each over the same connection. Prints one
 * status a line.
 */
class HttpClients {
    public static void main(String[] arguments) throws Exception {
        var client = HttpClient.newBuilder().followRedirects(HttpClient.Redirect.NORMAL).build();
        var key = URI.create(arguments[0] + "/v1/kv/java-");
        byte[] value = "hello".getBytes();
        write(client, key + "declared", BodyPublishers.ofByteArray(value), false);
        write(client, key + "chunked", BodyPublishers.ofInputStream(() -> new ByteArrayInputStream(value)), false);
        write(client, key + "expecting", BodyPublishers.ofByteArray(value), true);
        write(client, key + "large", BodyPublishers.ofByteArray(new byte[700_000]), false);
        write(client, key + "empty", BodyPublishers.noBody(), false);
        var read = HttpRequest.newBuilder(URI.create(key + "declared")).build();
        System.out.println(client.send(read, BodyHandlers.ofString()).body());
    }

    static void write(HttpClient client, String key, BodyPublisher body, boolean expecting) throws Exception {
        var request = HttpRequest.newBuilder(URI.create(key)).expectContinue(expecting).PUT(body).build();
        System.out.println(client.send(request, BodyHandlers.ofString()).statusCode());
    }
}
