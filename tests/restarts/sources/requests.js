const execFile = require("util").promisify(require("child_process").execFile);
const http = require("http");

let total = 0;
const server = http.createServer((request, response) => response.end(`${(total += Number(request.url.slice(1)))}`));
server.keepAliveTimeout = 0;
server.listen(0, "127.0.0.1", async () => {
  const agent = new http.Agent({ keepAlive: true });
  for (let n = 1; n <= 30; n++) {
    await execFile("./step", [n]);
    const response = await new Promise((got) => http.get(`http://127.0.0.1:${server.address().port}/${n}`, { agent }, got));
    for await (const part of response) console.log(part.toString());
  }
  agent.destroy();
  server.close();
});
