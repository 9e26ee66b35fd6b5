"""Trains a small network with PyTorch, from the seed that is its argument. A loader process supplies the batches."""

import sys

import torch
from spin import TASKS

if __name__ == "__main__":
    torch.manual_seed(int(sys.argv[1]))
    torch.set_num_threads(1)  # sums depend on the number of threads
    inputs = torch.randn(4096, 256)
    data = torch.utils.data.TensorDataset(inputs, inputs.sum(1, keepdim=True).sin())
    loader = torch.utils.data.DataLoader(data, 512, shuffle=True, num_workers=1, persistent_workers=True)
    model = torch.nn.Sequential(torch.nn.Linear(256, 2048), torch.nn.Tanh(), torch.nn.Linear(2048, 1))
    optimizer = torch.optim.SGD(model.parameters(), 0.001)
    for _ in TASKS[::2]:
        for batch, wanted in loader:
            optimizer.zero_grad()
            (loss := torch.nn.functional.mse_loss(model(batch), wanted)).backward()
            optimizer.step()
    print(sys.argv[1], f"{loss.item():.4f}")
