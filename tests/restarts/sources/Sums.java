import java.nio.file.Files;
import java.util.concurrent.Executors;
import java.util.stream.LongStream;

public class Sums {
    public static void main(String[] arguments) throws Exception {
        var pool = Executors.newFixedThreadPool(2);
        var temporary = Files.createTempFile("sums", ".txt");
        try (var out = Files.newBufferedWriter(temporary)) {
            for (int n = 1; n <= 30; n++) {
                long end = 1000L * n;
                new ProcessBuilder("./step", "" + n).start().waitFor();
                out.write(pool.submit(() -> LongStream.range(0, end).sum()).get() + "\n");
                out.flush();
            }
        }
        System.out.print(Files.readString(temporary));
        Files.delete(temporary);
        pool.shutdown();
    }
}
