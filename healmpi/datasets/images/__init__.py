"""Images in files: folders of classes, and the binary files of CIFAR and MNIST."""
